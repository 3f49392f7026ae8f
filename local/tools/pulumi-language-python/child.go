package main

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// The time between SIGTERM and SIGKILL.
const gracePeriod = 5 * time.Second

// terminable makes the cancellation of a command's context send SIGTERM before SIGKILL. The command must have been
// created with that context. It stays in this process group, so the engine can kill the whole group.
func terminable(command *exec.Cmd) {
	command.Cancel = func() error { return command.Process.Signal(syscall.SIGTERM) }
	command.WaitDelay = gracePeriod
}

// exitCode returns the exit code of a command, or an error if it could not start or was canceled.
func exitCode(ctx context.Context, err error) (int, error) {
	if ctx.Err() != nil {
		return 0, ctx.Err()
	}
	if err == nil {
		return 0, nil
	}
	var exited *exec.ExitError
	if !errors.As(err, &exited) {
		return 0, err
	}
	if exited.ExitCode() < 0 { // Killed by a signal: use the shell's convention.
		if wait, ok := exited.Sys().(syscall.WaitStatus); ok && wait.Signaled() {
			return 128 + int(wait.Signal()), nil
		}
		return 1, nil
	}
	return exited.ExitCode(), nil
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
