// Package systemd writes unit files, and queries the state of the init system.
package systemd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

// UnitDir is the directory of the units that Blockhouse generates.
const UnitDir = "/etc/systemd/system"

// Booted reports whether this host was booted with systemd.
func Booted() bool {
	_, err := os.Stat("/run/systemd/system")
	return err == nil
}

// Stopping reports whether systemd is shutting this host down.
func Stopping(ctx context.Context) bool {
	if !Booted() {
		return false
	}
	// The command fails in every state but "running".
	r, _ := run.Program{Args: []string{"systemctl", "is-system-running"}}.Run(ctx)
	return strings.TrimSpace(r.Stdout) == "stopping"
}

// PoweringOff reports whether systemd is shutting this host down without a reboot.
func PoweringOff(ctx context.Context) bool {
	if !Booted() {
		return false
	}
	jobs := Jobs(ctx)
	return strings.Contains(jobs, " poweroff.target ") || strings.Contains(jobs, " halt.target ")
}

// Jobs returns systemd's queue, with the ID, unit, type and state of one job on each line. It returns "" if
// systemd does not answer.
func Jobs(ctx context.Context) string {
	jobs, err := run.Output(ctx, "systemctl", "list-jobs", "--no-legend", "--no-pager", "--full")
	if err != nil {
		return ""
	}
	return jobs
}

// Value escapes the specifiers that systemd would expand in the value of a setting.
func Value(s string) string { return strings.ReplaceAll(s, "%", "%%") }

// MountUnit returns the name that systemd requires for the mount unit of dir.
func MountUnit(ctx context.Context, dir string) (string, error) {
	out, err := run.Output(ctx, "systemd-escape", "--path", "--suffix=mount", dir)
	if err != nil {
		return "", fmt.Errorf("determine the mount unit name for %s: %w", dir, err)
	}
	return strings.TrimSpace(out), nil
}

// Header is the text with which the unit files of one generator begin.
type Header string

// Write writes a unit file and reports whether its contents changed. It refuses to overwrite a file
// that does not begin with h.
func (h Header) Write(name, text string) (changed bool, err error) {
	path := filepath.Join(UnitDir, name)
	if old, err := os.ReadFile(path); err == nil && string(old) == text {
		return false, nil
	} else if err == nil && !strings.HasPrefix(string(old), string(h)) {
		return false, fmt.Errorf("%s already exists and was not created by this command of clusteradm", path)
	}
	if err := durable.WriteFile(path, []byte(text), 0o644); err != nil {
		return false, fmt.Errorf("write a systemd unit: %w", err)
	}
	return true, nil
}

// Remove removes a unit file if it begins with h, and reports whether it did so.
func (h Header) Remove(name string) (gone bool, err error) {
	path := filepath.Join(UnitDir, name)
	old, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) || err == nil && !strings.HasPrefix(string(old), string(h)) {
		return false, nil
	}
	if err == nil {
		err = os.Remove(path)
	}
	if err != nil {
		return false, fmt.Errorf("remove a systemd unit: %w", err)
	}
	return true, nil
}

// RemoveMount removes the mount unit of dir if it begins with h.
func (h Header) RemoveMount(ctx context.Context, dir string) error {
	if !Booted() {
		return nil
	}
	name, err := MountUnit(ctx, dir)
	if err != nil {
		return err
	}
	if gone, err := h.Remove(name); err != nil || !gone {
		return err
	}
	return Reload(ctx)
}

// Reload makes systemd read the unit files again.
func Reload(ctx context.Context) error {
	if _, err := run.Output(ctx, "systemctl", "daemon-reload"); err != nil {
		return fmt.Errorf("reload systemd: %w", err)
	}
	return nil
}

// InMountUnit reports whether systemd has started this process to mount a filesystem.
func InMountUnit() bool {
	cgroups, _ := os.ReadFile("/proc/self/cgroup") // without cgroups, there is no systemd
	return strings.Contains(string(cgroups), ".mount\n")
}
