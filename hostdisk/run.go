package hostdisk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// packages maps each required command to the Debian package that provides it.
var packages = map[string]string{"iscsiadm": "open-iscsi", "multipathd": "multipath-tools", "mkfs.ext4": "e2fsprogs",
	"mkfs.xfs": "xfsprogs"}

// Lacks returns the missing Debian packages that this host needs to attach disks and, if mkfs is
// not empty, to create that type of filesystem.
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
	return missing
}

// requireTools returns an error if a command that is needed for a disk is not installed.
func requireTools(mkfs string) error {
	missing := Lacks(mkfs)
	if len(missing) > 0 {
		return api.Errorf(api.CodeRefused, "apt install "+strings.Join(missing, " "),
			"required packages are not installed on this host: %s", strings.Join(missing, " and "))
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

// run runs a command and returns its standard output. If the command exits with a nonzero status,
// the error is a *failed.
func run(ctx context.Context, name string, args ...string) (string, error) {
	return runCmd(ctx, exec.CommandContext(ctx, name, args...))
}

// runCmd is like run, but takes a command that was already created with ctx.
func runCmd(ctx context.Context, c *exec.Cmd) (string, error) {
	name := filepath.Base(c.Args[0])
	c.Env = append(c.Environ(), "LC_ALL=C")
	var out, errs strings.Builder
	c.Stdout, c.Stderr = &out, &errs
	err := c.Start()
	if err == nil {
		err = await(ctx, c.Wait)
	}
	var ended *exec.ExitError
	switch {
	case err == nil:
		return out.String(), nil
	case ctx.Err() != nil: // the command may still be writing to out
		return "", api.Errorf(api.CodeTimeout, "", "%s %s timed out", name, strings.Join(c.Args[1:], " "))
	case errors.As(err, &ended):
		said := errs.String()
		if strings.TrimSpace(said) == "" {
			said = out.String()
		}
		return out.String(), &commandError{name, ended.ExitCode(), said}
	}
	return "", fmt.Errorf("run %s: %w", name, err)
}

// await waits for a process to exit. A process that is blocked on a disk without a path cannot be
// killed, so await abandons it one second after ctx is done.
func await(ctx context.Context, wait func() error) error {
	ended := make(chan error, 1)
	go func() { ended <- wait() }()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-ended:
		return err
	case <-time.After(time.Second):
		return ctx.Err()
	}
}

// exitCode returns the exit status in an error from run, or 0 if the error has none.
func exitCode(err error) int {
	var f *commandError
	if errors.As(err, &f) {
		return f.code
	}
	return 0
}
