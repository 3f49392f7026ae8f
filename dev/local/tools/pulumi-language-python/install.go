package main

import (
	"sync"

	"github.com/pulumi/pulumi/sdk/v3/go/common/util/rpcutil"
	pulumirpc "github.com/pulumi/pulumi/sdk/v3/proto/go"
	"github.com/pulumi/pulumi/sdk/v3/python/toolchain"
)

// InstallDependencies creates the configured virtualenv, installs the project's dependencies with its toolchain,
// and streams the output.
func (h *host) InstallDependencies(
	request *pulumirpc.InstallDependenciesRequest, server pulumirpc.LanguageRuntime_InstallDependenciesServer,
) error {
	ctx, cancel := h.during(server.Context())
	defer cancel()
	choose := resolve
	if request.GetIsPlugin() {
		choose = resolvePlugin
	}
	python, err := choose(request.GetInfo())
	if err != nil {
		return err
	}
	output := &installOutput{LanguageRuntime_InstallDependenciesServer: server}
	closer, stdout, stderr, err := rpcutil.MakeInstallDependenciesStreams(output, request.GetIsTerminal())
	if err != nil {
		return err
	}
	defer closer.Close() //nolint:errcheck // Closed below where it matters; twice is harmless.

	folder := request.GetInfo().GetProgramDirectory()
	versions := request.GetUseLanguageVersionTools()
	if err := python.InstallDependencies(ctx, folder, versions, true /*showOutput*/, stdout, stderr); err != nil {
		return err
	}
	if request.GetIsPlugin() {
		isPackage, err := toolchain.IsBuildablePackage(folder)
		if err != nil {
			return err
		}
		if isPackage {
			if err := python.InstallPackage(ctx, folder, versions, true /*showOutput*/, stdout, stderr); err != nil {
				return err
			}
		}
	}
	return closer.Close() // Flushes the terminal's buffer.
}

// installOutput serializes standard output and standard error, because a gRPC stream forbids concurrent sends.
type installOutput struct {
	pulumirpc.LanguageRuntime_InstallDependenciesServer
	mutex sync.Mutex
}

func (o *installOutput) Send(response *pulumirpc.InstallDependenciesResponse) error {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	return o.LanguageRuntime_InstallDependenciesServer.Send(response)
}
