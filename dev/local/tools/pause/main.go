// Command pause is the first process of a Pod. It keeps the Pod's namespaces open until SIGTERM or SIGINT.
//
// If the containers share a process namespace, it also reaps orphaned processes.
package main

import (
	"os"
	"os/signal"
	"syscall"
)

func main() {
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT, syscall.SIGCHLD)
	for {
		reap() // A child may have exited before the handler was installed.
		if <-signals != syscall.SIGCHLD {
			return
		}
	}
}

// reap waits for all children that have exited. One SIGCHLD may cover several.
func reap() {
	for {
		child, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
		if child <= 0 && err != syscall.EINTR {
			return
		}
	}
}
