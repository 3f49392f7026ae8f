package main

import (
	"context"
	"fmt"
	"os"
	"strconv"

	pulumirpc "github.com/pulumi/pulumi/sdk/v3/proto/go"
)

// The exit code of a program that has already reported its error.
const exitAfterMessage = 32

// Run executes a program for `up`, `preview`, `refresh` or `destroy`.
func (h *host) Run(call context.Context, request *pulumirpc.RunRequest) (*pulumirpc.RunResponse, error) {
	ctx, cancel := h.during(call)
	defer cancel()
	if err := refuseDebugger(request.GetAttachDebugger()); err != nil {
		return nil, err
	}
	info := request.GetInfo()
	python, err := resolve(info)
	if err != nil {
		return nil, err
	}
	if err := python.ValidateVenv(ctx); err != nil {
		return nil, err
	}
	command, err := python.Command(ctx, h.arguments(request)...)
	if err != nil {
		return nil, err
	}
	interruptible(command)
	// The SDK cannot read null.
	secretKeys := append([]string{}, request.GetConfigSecretKeys()...)
	command.Env = append(command.Environ(), jsonVariable("PULUMI_CONFIG_SECRET_KEYS", secretKeys))
	command.Env = append(command.Env, configVariable(request.GetConfig())...)
	// The engine displays both streams line by line.
	command.Stdout, command.Stderr = os.Stdout, os.Stderr

	code, err := exitCode(command.Run())
	switch {
	case err != nil:
		return nil, fmt.Errorf("running the program: %w", err)
	case code == exitAfterMessage:
		return &pulumirpc.RunResponse{Bail: true}, nil
	case code != 0:
		return &pulumirpc.RunResponse{Error: fmt.Sprintf("program exited with non-zero exit code: %d", code)}, nil
	}
	return &pulumirpc.RunResponse{}, nil
}

// arguments returns the executor's arguments.
func (h *host) arguments(request *pulumirpc.RunRequest) []string {
	arguments := []string{h.executor}
	option := func(name, value string) {
		if value != "" {
			arguments = append(arguments, "--"+name, value)
		}
	}
	option("monitor", request.GetMonitorAddress())
	option("engine", *h.engine.Load())
	option("project", request.GetProject())
	option("root_directory", request.GetInfo().GetRootDirectory())
	option("stack", request.GetStack())
	option("organization", request.GetOrganization())
	option("pwd", request.GetPwd())
	option("dry_run", strconv.FormatBool(request.GetDryRun()))
	option("parallel", strconv.Itoa(int(request.GetParallel())))
	return append(append(arguments, request.GetInfo().GetEntryPoint()), request.GetArgs()...)
}
