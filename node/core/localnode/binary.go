package localnode

import (
	"cmp"
	"fmt"
	"os"
)

// Binary describes how the control process starts clusterd as a worker or a step. The zero value
// starts the binary of this process, with its environment and its standard error. A test that runs
// the control process inside its own binary sets the fields.
type Binary struct {
	Path   string   // Path is the absolute path of clusterd.
	Env    []string // Env is added to the environment.
	Output *os.File // Output replaces standard error.
}

// Installed returns the path of clusterd. After a package upgrade, it names the new version.
func (b Binary) Installed() (string, error) {
	if b.Path != "" {
		return b.Path, nil
	}
	path, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("locate the clusterd binary: %w", err)
	}
	return path, nil
}

// Running returns a path that names the running version of clusterd, even after a package upgrade
// has replaced its file.
func (b Binary) Running() string { return cmp.Or(b.Path, "/proc/self/exe") }

// Environ returns the environment of a child.
func (b Binary) Environ() []string { return append(os.Environ(), b.Env...) }

// Stderr returns the file to which a child logs.
func (b Binary) Stderr() *os.File { return cmp.Or(b.Output, os.Stderr) }
