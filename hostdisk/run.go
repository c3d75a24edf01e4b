package hostdisk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

// packages maps each required command to the Debian package that provides it.
var packages = map[string]string{"iscsiadm": "open-iscsi", "multipathd": "multipath-tools", "mkfs.ext4": "e2fsprogs",
	"mkfs.xfs": "xfsprogs"}

// Lacks returns the missing packages that this host needs to attach disks and, if mkfs is not empty,
// to create that type of filesystem. The names are those of the host's distribution.
func Lacks(mkfs string) (missing []string) {
	need := []string{"iscsiadm", "multipathd"}
	if mkfs != "" {
		need = append(need, "mkfs."+mkfs)
	}
	for _, p := range need {
		if _, err := exec.LookPath(p); err != nil {
			missing = append(missing, packages[p])
		}
	}
	return distro.Local().Packages(missing...)
}

// requireTools returns an error if a command that is needed for a disk is not installed, or if
// multipathd cannot run.
func requireTools(mkfs string) error {
	missing := Lacks(mkfs)
	if len(missing) > 0 {
		return api.Errorf(api.CodeRefused, distro.Local().Install(missing...),
			"required packages are not installed on this host: %s", strings.Join(missing, " and "))
	}
	if f := multipathSetupFault(distro.Local(), multipathMainFile); f != nil {
		return api.Errorf(api.CodeRefused, f.Next, "%s", f.What)
	}
	return nil
}

// clusteradm returns the path of clusteradm, from PATH or next to the running binary.
func clusteradm() (string, error) {
	path, err := exec.LookPath("clusteradm")
	if self, unknown := os.Executable(); err != nil && unknown == nil {
		if sibling := filepath.Join(filepath.Dir(self), "clusteradm"); exists(sibling) {
			return sibling, nil
		}
	}
	return path, err
}

// commandError is the error of a command that exited with a nonzero status.
type commandError struct {
	what   string
	code   int
	output string
}

func (f *commandError) Error() string {
	said := strings.TrimSpace(f.output)
	if said == "" {
		said = fmt.Sprintf("exit status %d", f.code)
	}
	return f.what + ": " + said
}

// runTool runs a command and returns its standard output. If the command exits with a nonzero
// status, the error is a *commandError.
func runTool(ctx context.Context, name string, args ...string) (string, error) {
	return runProgram(ctx, run.Program{Args: append([]string{name}, args...)})
}

// runProgram is like runTool for a command that needs more than arguments.
func runProgram(ctx context.Context, p run.Program) (string, error) {
	name := filepath.Base(p.Args[0])
	p.Truncate = true // a filesystem check must not be interrupted because it prints much
	r, err := p.Run(ctx)
	switch {
	case err == nil:
		return r.Stdout, nil
	case ctx.Err() != nil:
		return "", api.Errorf(api.CodeTimeout, "", "%s %s timed out", name, strings.Join(p.Args[1:], " "))
	case !r.Started:
		return "", fmt.Errorf("run %s: %w", name, err)
	case strings.TrimSpace(r.Stderr) == "":
		return r.Stdout, &commandError{name, r.Exit, r.Stdout}
	}
	return r.Stdout, &commandError{name, r.Exit, r.Stderr}
}

// exitCode returns the exit status in an error from runTool, or 0 if the error has none.
func exitCode(err error) int {
	var f *commandError
	if errors.As(err, &f) {
		return f.code
	}
	return 0
}
