package main

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"

	sdk "github.com/pulumi/pulumi/sdk/v3"
	pulumirpc "github.com/pulumi/pulumi/sdk/v3/proto/go"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"
)

// host implements the LanguageRuntime gRPC service. Calls may be concurrent. Other methods return Unimplemented,
// which the engine tolerates.
type host struct {
	pulumirpc.UnimplementedLanguageRuntimeServer

	executor string
	engine   atomic.Pointer[string]
	// alive is canceled, which interrupts the programs, when the engine cancels or exits, or on a signal.
	alive context.Context
	end   context.CancelFunc
}

func newHost(ctx context.Context, engine, executor string) *host {
	alive, end := context.WithCancel(ctx)
	served := &host{executor: executor, alive: alive, end: end}
	served.engine.Store(&engine)
	return served
}

// during returns a context that is canceled when the call ends or the host stops.
func (h *host) during(call context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(call)
	stop := context.AfterFunc(h.alive, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

func (h *host) Handshake(
	_ context.Context, request *pulumirpc.LanguageHandshakeRequest,
) (*pulumirpc.LanguageHandshakeResponse, error) {
	address := request.GetEngineAddress()
	h.engine.Store(&address)
	return &pulumirpc.LanguageHandshakeResponse{}, nil
}

func (h *host) GetPluginInfo(context.Context, *emptypb.Empty) (*pulumirpc.PluginInfo, error) {
	return &pulumirpc.PluginInfo{Version: sdk.Version.String()}, nil
}

func (h *host) Cancel(context.Context, *emptypb.Empty) (*emptypb.Empty, error) {
	h.end()
	return &emptypb.Empty{}, nil
}

func (h *host) RuntimeOptionsPrompts(
	context.Context, *pulumirpc.RuntimeOptionsRequest,
) (*pulumirpc.RuntimeOptionsResponse, error) {
	return &pulumirpc.RuntimeOptionsResponse{}, nil
}

func (h *host) About(
	call context.Context, request *pulumirpc.AboutRequest,
) (*pulumirpc.AboutResponse, error) {
	ctx, cancel := h.during(call)
	defer cancel()
	python, err := resolve(request.GetInfo())
	if err != nil {
		return nil, err
	}
	// Every CLI command calls this. The SDK's implementation starts Python three times; once is enough.
	const script = "import platform, sys; print(sys.executable); print(platform.python_version())"
	command, err := python.Command(ctx, "-c", script)
	if err != nil {
		return nil, err
	}
	output, err := command.Output()
	if err != nil {
		return nil, fmt.Errorf("querying the Python version: %w", err)
	}
	executable, version, _ := strings.Cut(strings.TrimSpace(string(output)), "\n")
	return &pulumirpc.AboutResponse{Executable: executable, Version: version}, nil
}

// refuseDebugger returns an error if the request needs a debugger, which this host does not support.
func refuseDebugger(attach bool) error {
	if attach {
		return status.Error(codes.Unimplemented,
			name+" cannot attach a debugger; put the official language host on PATH")
	}
	return nil
}
