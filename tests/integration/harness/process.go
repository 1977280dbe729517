// Package harness starts Kontiki as the etcd, kube-apiserver and controllers of one test.
//
// The test has network and PID namespaces of its own, so ports are free and no process outlives it.
package harness

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	startTimeout = 90 * time.Second
	pollInterval = 20 * time.Millisecond
	// Below the ports that the kernel gives to the test's own listeners.
	firstPort = 20000
)

// T is the part of testing.T that the harness needs.
type T interface {
	Cleanup(func())
	Fatalf(string, ...any)
	Logf(string, ...any)
}

// Unchecked records that a shim cannot make one of the test's assertions. The test then does not count as passed.
func Unchecked(what string) {
	fmt.Println("SHIM: unchecked:", what)
}

type process struct {
	command *exec.Cmd
	exited  chan struct{}

	hasStartedControllers atomic.Bool
}

// spawn starts Kontiki under one of its other names. It logs to the test's output.
func spawn(name string, flags ...string) *process {
	p := &process{command: exec.Command(os.Getenv("KONTIKI"), flags...), exited: make(chan struct{})}
	p.command.Args[0] = name
	p.command.Stderr = p
	check(p.command.Start())

	go func() {
		p.command.Wait()
		close(p.exited)
	}()
	return p
}

// Write takes the process's log, which comes in whole lines.
func (p *process) Write(lines []byte) (int, error) {
	if bytes.Contains(lines, []byte("controllers started")) {
		p.hasStartedControllers.Store(true)
	}
	return os.Stderr.Write(lines)
}

func (p *process) await(isReady func() bool) error {
	deadline := time.After(startTimeout)
	for !isReady() {
		select {
		case <-p.exited:
			return fmt.Errorf("SHIM: %s ended with %v", p.command.Args[0], p.command.ProcessState)
		case <-deadline:
			return fmt.Errorf("SHIM: %s is not ready after %v", p.command.Args[0], startTimeout)
		case <-time.After(pollInterval):
		}
	}
	return nil
}

func (p *process) stop(signal syscall.Signal) {
	p.command.Process.Signal(signal)
	<-p.exited
}

var portsTaken atomic.Int32

func freePort() int {
	return firstPort + int(portsTaken.Add(1))
}

func tempDir() string {
	return must(os.MkdirTemp("", "kontiki-"))
}

type object = map[string]any

// WriteJSON returns the path of a new file.
func WriteJSON(value any) string {
	path := filepath.Join(tempDir(), "config.json")
	check(os.WriteFile(path, must(json.Marshal(value)), 0o600))
	return path
}

func check(err error) {
	if err != nil {
		panic(fmt.Sprint("SHIM: ", err))
	}
}

func must[V any](value V, err error) V {
	check(err)
	return value
}
