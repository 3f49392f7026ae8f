package main

import (
	"errors"
	"os"
	"os/exec"
	"time"
)

// The time between SIGINT and SIGKILL.
const gracePeriod = 5 * time.Second

// interruptible makes the cancellation of a command's context send SIGINT before SIGKILL. The command must have been
// created with that context. It stays in this process group, so the engine can kill the whole group.
func interruptible(command *exec.Cmd) {
	command.Cancel = func() error { return command.Process.Signal(os.Interrupt) }
	command.WaitDelay = gracePeriod
}

// exitCode returns the exit code of a command, which is -1 after a signal, or an error if the command did not run.
func exitCode(err error) (int, error) {
	var exited *exec.ExitError
	if errors.As(err, &exited) {
		return exited.ExitCode(), nil
	}
	return 0, err
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
