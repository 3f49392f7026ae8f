// Package v2 refuses the objects of the provider's components.
package v2

import (
	"fmt"

	"github.com/pulumi/pulumi/sdk/v3/go/pulumi"
)

// RegisterResource always returns an error.
func RegisterResource(
	_ *pulumi.Context, _, kind, name string, _ any, _ ...pulumi.ResourceOption,
) (pulumi.CustomResource, error) {
	return nil, fmt.Errorf("cannot create %s %s: the provider that `make up` compiled has no YAML, Helm or "+
		"Kustomize components; use the official provider", kind, name)
}
