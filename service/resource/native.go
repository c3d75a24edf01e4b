package resource

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/floating"
)

// ip is an IPv4 or IPv6 address, in `address`.
type ip struct{}

func addressOf(r placed) (netip.Addr, error) {
	text, _, _ := strings.Cut(r.Params["address"], "/") // the interface knows the prefix
	a, err := netip.ParseAddr(text)
	if err != nil || a.Is6() && (a.Is4In6() || a.Zone() != "" || !a.IsGlobalUnicast()) {
		return a, fmt.Errorf("%s: %q is not an IPv4 address or a global IPv6 address", label(r), r.Params["address"])
	}
	return a, nil
}

func (ip) check(r placed) error { _, err := addressOf(r); return err }

func (ip) start(ctx context.Context, m *Machine, j job) error {
	a, err := addressOf(j.placed)
	if err != nil {
		return err
	}
	if err := m.awaitCarrier(ctx, a, j.timeout("start", carrierTime), false); err != nil {
		return err
	}
	return m.Addresses.Take(ctx, a)
}

// carrierTime is how long a link may be down before that counts as a failure. A switch port or a
// bond takes a few seconds to come back.
const carrierTime = 10 * time.Second

// awaitCarrier returns an error if the interface for the address has no link within limit. If
// the address is up already, awaitCarrier also waits for an interface that is switched off.
func (m *Machine) awaitCarrier(ctx context.Context, a netip.Addr, limit time.Duration, up bool) error {
	network, ok := m.Addresses.(linked)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		err := network.Carrier(a)
		if err == nil || !up && errors.Is(err, floating.ErrNoNetwork) || (env.Real{}).Sleep(ctx, 200*time.Millisecond) != nil {
			return err
		}
	}
}

func (ip) monitor(ctx context.Context, m *Machine, j job) error {
	a, err := addressOf(j.placed)
	if err != nil {
		return err
	}
	if has, err := m.Addresses.Has(a); err != nil || !has {
		return cmp.Or(err, errStopped)
	}
	return m.awaitCarrier(ctx, a, j.timeout("check", carrierTime), true)
}

func (ip) stop(ctx context.Context, m *Machine, j job) error {
	return ip{}.clear(ctx, m, j.placed, false)
}

func (ip) clear(_ context.Context, m *Machine, r placed, _ bool) error {
	a, err := addressOf(r)
	if err != nil {
		return err
	}
	if err := m.Addresses.Drop(a); err != nil {
		return err
	}
	// One that a person has put there with another prefix stays, and is his.
	if has, err := m.Addresses.Has(a); err != nil || !has {
		return err
	}
	return fmt.Errorf("this machine still has %s, which was not put there by the cluster", a)
}

// mountTime is how long a mount may take: a journal may have to be replayed first.
const mountTime = 10 * time.Minute

// fs is a filesystem at `directory`: that of `device`, with `fstype` as mount(8) has it; or of a volume of
// the cluster, which is `volume` or lies above it. That is attached with it, and gets the filesystem `mkfs`
// if it is empty. `options` are those of mount(8).
type fs struct{}

func (fs) check(r placed) error {
	p := r.Params
	if (p["device"] == "") == (r.volume == "" && p["volume"] == "") {
		return fmt.Errorf("%s needs either device or volume, or a volume above it", label(r))
	}
	return errors.Join(absolute(r, "directory"), mayMake(r))
}

// mayMake refuses filesystems that are not made here, before anything is attached.
func mayMake(r placed) error {
	if k := r.Params["mkfs"]; k != "" && k != "ext4" && k != "xfs" {
		return fmt.Errorf("%s: filesystem %q: ext4 and xfs can be made", label(r), k)
	}
	return nil
}

func (fs) lacks(m *Machine, r placed) []string { return volume{}.lacks(m, r) }

func (volume) lacks(m *Machine, r placed) []string {
	if m.DiskLacks == nil || diskOf(r).Volume == "" {
		return nil
	}
	return m.DiskLacks(r.Params["mkfs"])
}

// diskOf is what a resource wants of its volume.
func diskOf(r placed) Disk {
	return Disk{Volume: cmp.Or(r.Params["volume"], r.volume), Mount: r.Params["directory"], Options: r.Params["options"],
		Mkfs: r.Params["mkfs"], Shared: r.Params["shared"] == "true"}
}

func (fs) start(ctx context.Context, m *Machine, j job) error {
	dir, device := j.Params["directory"], j.Params["device"]
	if on, err := mounted(dir); err != nil || on > 0 {
		return errors.Join(err, fmt.Errorf("something is mounted on %s already", dir))
	}
	if device == "" {
		return attach(ctx, m, j.placed)
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return hardError{err}
	}
	args := []string{"mount"}
	if t := j.Params["fstype"]; t != "" {
		args = append(args, "-t", t)
	}
	if o := j.Params["options"]; o != "" {
		args = append(args, "-o", o)
	}
	r, err := j.holder.Run(ctx, j.timeout("start", mountTime), []string{"PATH=" + path, "LC_ALL=C"}, append(args, "--", device, dir)...)
	return outcome("mount", r, err)
}

func (fs) monitor(ctx context.Context, _ *Machine, j job) error {
	if on, err := mounted(j.Params["directory"]); err != nil || on == 0 {
		return cmp.Or(err, errStopped)
	}
	return checkWrite(ctx, j)
}

func (fs) stop(ctx context.Context, m *Machine, j job) error {
	return fs{}.clear(ctx, m, j.placed, false)
}

// clear terminates the users of the filesystem, and unmounts it. If that fails, the error names them.
func (fs) clear(ctx context.Context, m *Machine, r placed, late bool) error {
	users, err := m.vacate(ctx, r, late)
	if r.onVolume() {
		// A plain unmount hangs if the disk has no path. A forced detach also works with nested mounts.
		err = detach(ctx, m, r, late)
	} else if err == nil {
		err = unmountAll(r.Params["directory"])
	}
	if err != nil && len(users) > 0 {
		return fmt.Errorf("%w; it is used by %s", err, describe(users))
	}
	return err
}

// onVolume reports whether a filesystem resource is on a volume of the cluster.
func (r placed) onVolume() bool { return r.Params["device"] == "" && diskOf(r).Volume != "" }

// unmountAll unmounts every filesystem that is stacked on dir.
func unmountAll(dir string) error {
	for {
		on, err := mounted(dir)
		if err != nil || on == 0 {
			return err
		}
		if err := unix.Unmount(resolved(dir), unix.UMOUNT_NOFOLLOW); err != nil {
			return fmt.Errorf("unmount %s: %w", dir, err)
		}
	}
}

// volume is one of the cluster, `volume`, as a disk of this machine. With `shared` "true" others may have
// it, too.
type volume struct{}

var errNoDisks = errors.New("this node cannot attach volumes")

func (volume) check(r placed) error { return errors.Join(need(r, "volume"), mayMake(r)) }

func (volume) start(ctx context.Context, m *Machine, j job) error { return attach(ctx, m, j.placed) }

func attach(ctx context.Context, m *Machine, r placed) error {
	if m.Disks == nil {
		return hardError{errNoDisks}
	}
	ctx, cancel := context.WithTimeout(ctx, r.timeout("start", mountTime))
	defer cancel()
	return m.Disks.Attach(ctx, diskOf(r))
}

func (volume) monitor(_ context.Context, m *Machine, j job) error {
	if m.Disks == nil {
		return errNoDisks
	}
	if on, err := m.Disks.Attached(j.Params["volume"]); err != nil || on {
		return err
	}
	return errStopped
}

func (volume) stop(ctx context.Context, m *Machine, j job) error {
	return volume{}.clear(ctx, m, j.placed, false)
}

func (volume) clear(ctx context.Context, m *Machine, r placed, late bool) error {
	return detach(ctx, m, r, late)
}

func detach(ctx context.Context, m *Machine, r placed, late bool) error {
	if m.Disks == nil {
		return nil // then it never started
	}
	if r.Timeouts.Stop != 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.Timeouts.Stop)
		defer cancel()
	}
	return m.Disks.Detach(ctx, diskOf(r).Volume, late)
}
