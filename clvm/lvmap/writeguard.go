package lvmap

import (
	"cmp"
	"context"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
)

// No lock keeps lvm2 from taking the extents of an open volume of a local group, and a periodic check would let
// writes reach those extents in the meantime. But each command of lvm2 creates and removes a lock file. A write
// therefore checks the metadata first, unless the directory of those files shows that no command has run.

const (
	// settleTime exceeds the granularity of a directory's modification time. Until that time is this old,
	// another change may leave it the same.
	settleTime = 50 * time.Millisecond
	// checkTime limits how long writes wait for a check, which also reads the group's other disks.
	checkTime = 5 * time.Second
)

// writeGuard is the state of checkBeforeWrite.
type writeGuard struct {
	mu sync.Mutex
	// verified is the modification time of the lock directory before a check during which no command ran.
	verified unix.Timespec
	last     *extentCheck
	watch    Watch // only the running check uses it
}

// extentCheck is one comparison of a volume with the metadata on its disks.
type extentCheck struct {
	began time.Time
	done  chan struct{}
}

// checkBeforeWrite stops the volume if a command of lvm2 has taken its extents before the call.
func (d *Device) checkBeforeWrite(ctx context.Context) {
	if d.shared || d.Taken() != nil {
		return
	}
	g, arrived := &d.guard, time.Now()
	modified, quiet := lockActivity(lockDirOf(d.host.Locker), d.group)
	for {
		g.mu.Lock()
		if quiet && g.last != nil && modified == g.verified {
			g.mu.Unlock()
			return
		}
		if g.last == nil || g.last.began.Before(arrived) && g.last.ended() {
			g.last = d.startCheck(modified, quiet)
		}
		check := g.last
		g.mu.Unlock()

		if !check.await(ctx) || !check.began.Before(arrived) {
			return
		}
	}
}

// startCheck starts a check. modified and quiet are results of lockActivity. The caller holds d.guard.mu.
func (d *Device) startCheck(modified unix.Timespec, quiet bool) *extentCheck {
	check := &extentCheck{began: time.Now(), done: make(chan struct{})}
	go func() { // a disk of another volume may hang
		defer close(check.done)
		d.guard.watch.Look(context.Background(), []*Device{d})
		if quiet {
			d.guard.mu.Lock()
			defer d.guard.mu.Unlock()
			d.guard.verified = modified
		}
	}()
	return check
}

func (c *extentCheck) ended() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// await reports whether the check has ended within checkTime of its start.
func (c *extentCheck) await(ctx context.Context) bool {
	ctx, cancel := context.WithDeadline(ctx, c.began.Add(checkTime))
	defer cancel()
	select {
	case <-c.done:
	case <-ctx.Done():
	}
	return c.ended()
}

// lockActivity returns the modification time of lvm2's lock directory. quiet is set if no command has the lock
// file of the group, and the next command will change that time.
func lockActivity(dir, group string) (modified unix.Timespec, quiet bool) {
	var st unix.Stat_t
	if unix.Stat(dir, &st) != nil {
		return unix.Timespec{Sec: 1}, true // a command creates the directory first
	}
	return st.Mtim, time.Since(time.Unix(st.Mtim.Unix())).Abs() > settleTime && unix.Access(filepath.Join(dir, "V_"+group), unix.F_OK) != nil
}

// lockDirOf returns the directory of the lock files that a locker shares with lvm2.
func lockDirOf(l locks.Locker) string {
	if direct, is := l.(*lockd.Direct); is {
		l = direct.Machine
	}
	files, _ := l.(locks.Files)
	return cmp.Or(files.Dir, locks.DefaultDir)
}
