// Command pulumi-language-python runs Pulumi programs, policy packs and plugins that are written in Python.
//
// The Pulumi engine starts it, reads a port from its standard output and connects over gRPC. The official language
// host is preferred if it is installed; this one is for machines that can only download Go modules. It uses the
// SDK's public packages and omits the code generators, so it cannot generate, link or convert packages.
//
// The tests run on this host, so it must never give a program more than the official one does. docs/tested.md lists
// the differences.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/pulumi/pulumi/sdk/v3/go/common/util/cmdutil"
	"github.com/pulumi/pulumi/sdk/v3/go/common/util/logging"
	"github.com/pulumi/pulumi/sdk/v3/go/common/util/rpcutil"
	pulumirpc "github.com/pulumi/pulumi/sdk/v3/proto/go"
	"google.golang.org/grpc"
)

const (
	name = "pulumi-language-python"
	// executor is Pulumi's script that configures the SDK and runs the program. It is installed next to this binary.
	executor = "pulumi-language-python-exec"
	// The interval of the health check that stops this process after the engine was killed.
	healthInterval = 2 * time.Second
)

func main() {
	tracing := flag.String("tracing", "", "where to send traces")
	flag.Parse()
	// The logging library defines the flags v and logtostderr.
	logging.InitLogging(false, 0, false)
	cmdutil.InitTracing(name, name, *tracing)

	if err := serve(flag.Arg(0)); err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
		os.Exit(1)
	}
}

// serve handles the engine's calls until the engine exits or a signal arrives.
func serve(engine string) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("finding the folder of %s: %w", executor, err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if engine != "" {
		if err := rpcutil.Healthcheck(ctx, engine, healthInterval, stop); err != nil {
			return fmt.Errorf("watching the engine at %s: %w", engine, err)
		}
	}
	cancel := make(chan bool)
	context.AfterFunc(ctx, func() { close(cancel) })

	host := newHost(ctx, engine, filepath.Join(filepath.Dir(self), executor))
	server, err := rpcutil.ServeWithOptions(rpcutil.ServeOptions{
		Cancel: cancel,
		Init: func(registrar *grpc.Server) error {
			pulumirpc.RegisterLanguageRuntimeServer(registrar, host)
			return nil
		},
	})
	if err != nil {
		return err
	}
	fmt.Printf("%d\n", server.Port)
	return <-server.Done
}
