// Package kubernetes and its subpackages replace the provider's Go SDK with the few names that the provider imports.
//
// The real SDK is 25 MB of generated code. The provider needs it only for its components in yaml/v2, helm.sh/v4 and
// kustomize/v2, which this project does not use. In this build, those components fail.
package kubernetes

// UntypedArgs is a Kubernetes object.
type UntypedArgs map[string]any
