// Command pulumi-resource-kubernetes is Pulumi's Kubernetes provider.
//
// The upstream main package embeds two generated files that are outside its directory in the published module, so
// it cannot be built from the module alone. The build copies both files here first (see
// dev/local/toolchain/recipes.py).
package main

import (
	_ "embed"

	"github.com/pulumi/pulumi-kubernetes/provider/v4/pkg/provider"
	"github.com/pulumi/pulumi-kubernetes/provider/v4/pkg/version"
)

//go:embed schema.json
var schema []byte

//go:embed terraform-mapping.json
var terraformMapping []byte

func main() { provider.Serve("kubernetes", version.Version, schema, terraformMapping) }
