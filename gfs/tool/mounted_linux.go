package tool

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/mount/mountopt"
	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
)

// Mount is a mounted GFS2 filesystem.
type Mount struct {
	Point, Source string
	Options       map[string]string
	Sysfs         string // directory under /sys/fs/gfs2, "" when it was not found
}

// ErrNotMounted means that a path is not a mounted GFS2 filesystem.
var ErrNotMounted = errors.New("not a mounted gfs2 file system")

// FindMount returns the GFS2 mount for path, which is a mount point or the mounted device.
// table supplies the content of /proc/self/mountinfo.
func FindMount(path string, table io.Reader, sysfs string) (Mount, error) {
	real, err := filepath.EvalSymlinks(path)
	if err != nil {
		return Mount{}, err
	}
	if real, err = filepath.Abs(real); err != nil {
		return Mount{}, err
	}
	text, err := io.ReadAll(table)
	if err != nil {
		return Mount{}, err
	}
	for _, info := range mounttable.Parse(string(text), mountinfo.FSTypeFilter("gfs2")) {
		m := Mount{Point: info.Mountpoint, Source: info.Source, Options: map[string]string{}}
		if m.Point != real && m.Source != real {
			continue
		}
		for _, o := range mountopt.Split(info.Options + "," + info.VFSOptions) {
			k, v, _ := strings.Cut(o, "=")
			m.Options[k] = v
		}
		// /sys/fs/gfs2/NAME/id is "major:minor".
		device := fmt.Sprintf("%d:%d", info.Major, info.Minor)
		dirs, err := os.ReadDir(sysfs)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return m, err
		}
		for _, d := range dirs {
			id, err := os.ReadFile(filepath.Join(sysfs, d.Name(), "id"))
			if err == nil && strings.TrimSpace(string(id)) == device {
				m.Sysfs = filepath.Join(sysfs, d.Name())
			}
		}
		return m, nil
	}
	return Mount{}, fmt.Errorf("%s: %w", path, ErrNotMounted)
}

const (
	fiFreeze = 0xC0045877 // _IOWR('X', 119, int), linux/fs.h
	fiThaw   = 0xC0045878
)

// Freeze blocks writes to a mounted filesystem until Thaw is called.
func Freeze(point string) error { return freezeCall(point, fiFreeze, "freeze") }

// Thaw undoes Freeze.
func Thaw(point string) error { return freezeCall(point, fiThaw, "unfreeze") }

func freezeCall(point string, req uint, what string) error {
	d, err := os.Open(point)
	if err != nil {
		return err
	}
	defer d.Close()
	if err := unix.IoctlSetInt(int(d.Fd()), req, 0); err != nil {
		return fmt.Errorf("%s %s: %w", what, point, err)
	}
	return nil
}

// Tune returns all tunables of a mount, sorted by name.
func (m Mount) Tune() (names, values []string, err error) {
	if m.Sysfs == "" {
		return nil, nil, fmt.Errorf("%s: the mount has no entry in /sys/fs/gfs2", m.Point)
	}
	dir, err := os.ReadDir(filepath.Join(m.Sysfs, "tune"))
	if err != nil {
		return nil, nil, err
	}
	for _, e := range dir {
		b, err := os.ReadFile(filepath.Join(m.Sysfs, "tune", e.Name()))
		if err != nil {
			return nil, nil, err
		}
		names = append(names, e.Name())
		values = append(values, strings.TrimSpace(string(b)))
	}
	return names, values, nil
}

// Set writes a sysfs file of the mount, such as "tune/quota_quantum" or "withdraw".
func (m Mount) Set(name, value string) error {
	if m.Sysfs == "" {
		return fmt.Errorf("%s: the mount has no entry in /sys/fs/gfs2", m.Point)
	}
	if strings.Contains(name, "..") {
		return fmt.Errorf("%s: not a tunable", name)
	}
	f, err := os.OpenFile(filepath.Join(m.Sysfs, filepath.FromSlash(name)), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(value + "\n")
	return errors.Join(err, f.Close())
}
