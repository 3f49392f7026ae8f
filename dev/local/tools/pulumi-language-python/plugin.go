package main

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"sync"

	sdk "github.com/pulumi/pulumi/sdk/v3"
	"github.com/pulumi/pulumi/sdk/v3/go/common/util/rpcutil"
	pulumirpc "github.com/pulumi/pulumi/sdk/v3/proto/go"
	"github.com/pulumi/pulumi/sdk/v3/python/toolchain"
)

// RunPlugin runs a component plugin (PulumiPlugin.yaml) or a policy pack (PulumiPolicy.yaml) until it exits, and
// streams its output. The first line is the plugin's port.
func (h *host) RunPlugin(
	request *pulumirpc.RunPluginRequest, server pulumirpc.LanguageRuntime_RunPluginServer,
) error {
	ctx := server.Context() // The end of the call kills the plugin. Cancel does not affect it.
	if err := refuseDebugger(request.GetAttachDebugger()); err != nil {
		return err
	}
	choose, start := resolvePlugin, runComponents
	if request.GetKind() == "analyzer" {
		choose, start = resolve, runPolicies
	}
	python, err := choose(request.GetInfo())
	if err != nil {
		return err
	}
	if err := python.ValidateVenv(ctx); err != nil {
		return err
	}
	output := &pluginOutput{LanguageRuntime_RunPluginServer: server}
	closer, stdout, stderr, err := rpcutil.MakeRunPluginStreams(output, false)
	if err != nil {
		return err
	}
	defer closer.Close() //nolint:errcheck // Without a terminal there is nothing to close.

	code, err := exitCode(start(ctx, python, request, stdout, stderr))
	if err != nil {
		return fmt.Errorf("running the plugin in %s: %w", request.GetInfo().GetProgramDirectory(), err)
	}
	return output.Send(&pulumirpc.RunPluginResponse{
		Output: &pulumirpc.RunPluginResponse_Exitcode{Exitcode: int32(code)}, //nolint:gosec // -1 to 255
	})
}

func runComponents(
	ctx context.Context, python toolchain.Toolchain, request *pulumirpc.RunPluginRequest, stdout, stderr io.Writer,
) error {
	arguments, err := componentArguments(request.GetInfo().GetProgramDirectory())
	if err != nil {
		return err
	}
	command, err := python.Command(ctx, append(arguments, request.GetArgs()...)...)
	if err != nil {
		return err
	}
	command.Env = append(command.Env, request.GetEnv()...)
	command.Dir = request.GetPwd()
	command.Stdout, command.Stderr = stdout, stderr
	return command.Run()
}

// componentArguments returns the Python arguments for a component plugin: its directory if it has a __main__.py,
// otherwise the SDK's component host for the package in its pyproject.toml.
func componentArguments(folder string) ([]string, error) {
	if exists(filepath.Join(folder, "__main__.py")) {
		return []string{folder}, nil
	}
	if isPackage, err := toolchain.IsBuildablePackage(folder); err != nil {
		return nil, err
	} else if !isPackage {
		return nil, fmt.Errorf("%s has neither a __main__.py nor a pyproject.toml that builds a package", folder)
	}
	project, err := toolchain.LoadPyproject(folder)
	if err != nil {
		return nil, err
	}
	return []string{"-m", "pulumi.run.plugin", project.Project.Name}, nil
}

// runPolicies runs a policy pack. The policy SDK reads the stack and its configuration from the environment at
// startup, but the engine sends them in a call, so the SDK's proxy receives that call first.
func runPolicies(
	ctx context.Context, python toolchain.Toolchain, request *pulumirpc.RunPluginRequest, stdout, stderr io.Writer,
) error {
	folder := request.GetInfo().GetProgramDirectory()
	arguments := append([]string{"-u", "-m", "pulumi.policy"}, request.GetArgs()...)
	command, err := python.Command(ctx, append(arguments, folder)...)
	if err != nil {
		return err
	}
	proxy, toProxy, err := sdk.NewPolicyProxy(ctx, stdout)
	if err != nil {
		return err
	}
	stack, err := proxy.AwaitConfiguration(ctx)
	if err != nil {
		return err
	}
	command.Env = append(command.Env, policyEnvironment(stack, request.GetEnv())...)
	command.Dir = folder
	command.Stdout, command.Stderr = toProxy, stderr
	if err := command.Start(); err != nil {
		proxy.Abort(err)
		return err
	}
	return proxy.Attach(ctx, command)
}

// policyEnvironment returns the variables of a policy pack. As in the official host, the config is decrypted, no
// variable lists its secret keys, and the engine's environment comes last and so overrides the stack's variables.
func policyEnvironment(stack *pulumirpc.AnalyzerStackConfigureRequest, engine []string) []string {
	if stack == nil {
		return engine
	}
	variables := configVariable(stack.GetConfig())
	for _, variable := range [][2]string{
		{"PULUMI_ORGANIZATION", stack.GetOrganization()},
		{"PULUMI_PROJECT", stack.GetProject()},
		{"PULUMI_STACK", stack.GetStack()},
		{"PULUMI_DRY_RUN", strconv.FormatBool(stack.GetDryRun())},
	} {
		if variable[1] != "" {
			variables = append(variables, variable[0]+"="+variable[1])
		}
	}
	return append(variables, engine...)
}

// pluginOutput serializes standard output and standard error, because a gRPC stream forbids concurrent sends.
type pluginOutput struct {
	pulumirpc.LanguageRuntime_RunPluginServer
	mutex sync.Mutex
}

func (o *pluginOutput) Send(response *pulumirpc.RunPluginResponse) error {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	return o.LanguageRuntime_RunPluginServer.Send(response)
}
