package systemd

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

// Paused is the path of a file that lists units which were stopped temporarily.
type Paused string

// Stop stops the active units that require the mount unit of dir, and first adds them to the list.
func (p Paused) Stop(ctx context.Context, dir string) error {
	mount, err := MountUnit(ctx, dir)
	if err != nil {
		return err
	}
	listed, err := p.read()
	if err != nil {
		return err
	}
	units := unitReader{known: map[string]unit{}}
	active := activeDependents(mount, func(name string) unit { return units.show(ctx, name) })
	if units.err != nil || len(active) == 0 {
		return units.err
	}
	listed = slices.Compact(slices.Sorted(slices.Values(append(listed, active...))))
	if err := os.MkdirAll(filepath.Dir(string(p)), 0o700); err != nil {
		return err
	}
	if err := os.WriteFile(string(p), []byte(strings.Join(listed, "\n")), 0o600); err != nil {
		return err
	}
	_, err = run.Output(ctx, append([]string{"systemctl", "stop", "--"}, active...)...)
	return err
}

// Start starts the listed units, and removes the list. A scope or another transient unit no longer exists.
func (p Paused) Start(ctx context.Context) error {
	listed, err := p.read()
	if err != nil || len(listed) == 0 {
		return err
	}
	units := unitReader{known: map[string]unit{}}
	listed = slices.DeleteFunc(listed, func(name string) bool { return !units.show(ctx, name).loaded })
	if err = units.err; err == nil && len(listed) > 0 {
		_, err = run.Output(ctx, append([]string{"systemctl", "start", "--no-block", "--"}, listed...)...)
	}
	if err != nil {
		return err
	}
	return p.Forget()
}

// Forget removes the list, and leaves its units stopped.
func (p Paused) Forget() error { return os.RemoveAll(string(p)) }

func (p Paused) read() ([]string, error) {
	text, err := os.ReadFile(string(p))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return strings.Fields(string(text)), err
}

// activeDependents returns the running units that require a mount directly or through each other. It does not
// follow a target, which would lead to the whole system.
func activeDependents(mount string, show func(name string) unit) (active []string) {
	for queue := slices.Clone(show(mount).requiredBy); len(queue) > 0; queue = queue[1:] {
		name := queue[0]
		if !strings.HasSuffix(name, ".target") && !slices.Contains(active, name) && show(name).active {
			active, queue = append(active, name), append(queue, show(name).requiredBy...)
		}
	}
	return active
}
