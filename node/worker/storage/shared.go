package storage

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/clvm/lvmap"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// A volume on a shared logical volume is stored on disks that all nodes can reach. One node serves
// it while holding the volume's cluster lock. The other nodes export it on standby ports, so that
// initiators already know the paths when it moves.
//
// These disks do not reject a stale writer, so this node must stop writing before the others stop
// waiting for it. There is no orphan time, and an evicted node reopens the volume with a new lock.

// sharedDevice is the device that each node's target exports for a shared volume. It stays the same
// regardless of which node has the volume open.
type sharedDevice struct {
	info atomic.Pointer[block.Info]
	dev  atomic.Pointer[block.Device] // last device opened here; nil: never opened
}

var (
	_ block.Device  = (*sharedDevice)(nil)
	_ block.Wrapper = (*sharedDevice)(nil)
)

// setInfo sets the device information from the record.
func (f *sharedDevice) setInfo(c *replica.Config) {
	f.info.Store(&block.Info{Size: c.Size, BlockSize: c.BlockSize, PhysBlock: max(c.BlockSize, 4096),
		Caps: block.Caps{WriteCache: true}})
}

// Inner implements block.Wrapper.
func (f *sharedDevice) Inner() block.Device {
	if d := f.dev.Load(); d != nil {
		return *d
	}
	return nil
}

// Info implements block.Device.
func (f *sharedDevice) Info() block.Info {
	i := *f.info.Load()
	if d := f.Inner(); d != nil {
		i.Caps.ReadOnly = d.Info().Caps.ReadOnly
	}
	return i
}

func (f *sharedDevice) do(call func(d block.Device) error) error {
	d := f.Inner()
	if d == nil {
		return fmt.Errorf("%w: this node does not serve the volume", block.ErrClosed)
	}
	return call(d)
}

// ReadAt implements block.Device.
func (f *sharedDevice) ReadAt(ctx context.Context, p []byte, off int64) error {
	return f.do(func(d block.Device) error { return d.ReadAt(ctx, p, off) })
}

// WriteAt implements block.Device.
func (f *sharedDevice) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	return f.do(func(d block.Device) error { return d.WriteAt(ctx, p, off, fl) })
}

// Flush implements block.Device.
func (f *sharedDevice) Flush(ctx context.Context) error {
	return f.do(func(d block.Device) error { return d.Flush(ctx) })
}

// Unmap implements block.Device.
func (f *sharedDevice) Unmap(ctx context.Context, off, n int64) error {
	return f.do(func(d block.Device) error { return d.Unmap(ctx, off, n) })
}

// WriteZeroes implements block.Device.
func (f *sharedDevice) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	return f.do(func(d block.Device) error { return d.WriteZeroes(ctx, off, n, fl) })
}

// Extents implements block.Device.
func (f *sharedDevice) Extents(ctx context.Context, off, n int64) (out []block.Extent, err error) {
	err = f.do(func(d block.Device) (err error) { out, err = d.Extents(ctx, off, n); return err })
	return out, err
}

// Close implements block.Device. It does nothing, because the code that opened the volume closes
// it.
func (f *sharedDevice) Close() error { return nil }

// mayServeShared reports whether this node may serve a shared volume, and keeps the volume open only while
// it may. Before a handover, running commands complete. New commands wait and then go to the new
// node.
func (w *worker) mayServeShared(ctx context.Context, want *desired, v *volume, rec *fsmstorage.Volume) bool {
	if v.shared == nil {
		v.shared = &sharedDevice{}
	}
	c := &rec.Config
	v.shared.setInfo(c)
	w.openMesh(ctx, want) // reservation requests are forwarded to the serving node

	here := c.Primary == want.node && want.inc != 0
	gives := here && c.Preferred != "" && c.Preferred != want.node
	if v.drained != nil && !gives { // the handover was canceled
		v.drained = nil
		v.gate.Hold(false)
	}
	switch {
	case here && !gives && v.under == want.inc:
		return true
	case gives && v.member != nil && !w.drainShared(ctx, v):
		return true
	}

	if !w.opened(v) || w.closing(v) || gives && !w.releaseShared(ctx, want, v, rec) {
		return false
	}
	v.err, v.under, v.drained = nil, want.inc, nil
	if gives {
		w.request(ctx, v, ipc.VolumeGiven, ipc.VolumeRequest{UUID: v.uuid, Epoch: c.Epoch})
	}
	return here && !gives
}

// releaseShared reports whether this node holds no lock on a volume that it does not have open. If it may
// hold one, free releases the lock in the background. A worker that was killed or could not reach
// the lock manager leaves the lock behind, and no other node could then open the volume.
func (w *worker) releaseShared(ctx context.Context, want *desired, v *volume, rec *fsmstorage.Volume) bool {
	r := want.members.Members[want.node]
	u, err := storeurl.Parse(rec.Store)
	if !rec.Reaches() || err != nil || v.freed.Load() == rec.Config.Epoch || r == nil || !r.Roles.Host {
		return true // a node without the host role takes no locks
	}
	closed := make(chan error, 1)
	v.closed = closed
	w.wg.Go(func() {
		fctx, cancel := context.WithTimeout(ctx, openShared)
		defer cancel()
		err := w.reps.lvSettings(rec).Free(fctx, u.Base().Group)
		if err == nil {
			v.freed.Store(rec.Config.Epoch)
		}
		closed <- err
		w.checkVolume(v.uuid)
	})
	return false
}

// drainShared holds new commands and reports whether the running commands have completed or timed out.
func (w *worker) drainShared(ctx context.Context, v *volume) bool {
	if v.drained == nil {
		done := make(chan struct{})
		v.drained = done
		v.gate.Hold(true)
		w.wg.Go(func() {
			v.gate.drain(ctx, handDrain)
			close(done)
			w.checkVolume(v.uuid)
		})
	}
	select {
	case <-v.drained:
		return true
	default:
		return false
	}
}

// errUnleased means that another node may hold the volume's lock, now or soon.
var errUnleased = errors.New("the node lease has expired")

// leased wraps the replica's lease check to also require the node lease under which the volume was
// locked. A node that was evicted since then has lost the lock, even if it rejoined before its
// worker learned of the eviction.
func (g *VolumeGate) leased(under uint64, valid func(uint64, env.Boot) error) func(uint64, env.Boot) error {
	return func(lease uint64, now env.Boot) error {
		if now >= g.node.LeaseEnd() || g.node.Node() != under {
			return errUnleased
		}
		return valid(lease, now)
	}
}

// openShared is the timeout of one attempt to open a shared volume. Locking stalls until a dead
// node is fenced.
const openShared = 15 * time.Second

// lvSettings returns the settings for finding and opening a volume's logical volume.
func (rs *replicas) lvSettings(v *fsmstorage.Volume) lvmap.Here {
	if !v.Reaches() {
		recorded, _ := volumedir.RecordedLV(rs.cfg.VolumeDir(), v.Config.UUID) // checkLVIdentity reports an error
		return lvmap.Here{Size: v.Config.Size, Recorded: recorded}
	}
	u, err := storeurl.Parse(v.Store)
	if err != nil {
		return lvmap.Here{Size: v.Config.Size}
	}
	return lvmap.Here{DLM: filepath.Join(rs.cfg.RunDir, dlm.SocketName), Cluster: rs.members().Name, ID: v.LV,
		Size: v.Config.Size, Owner: lockd.ServedOwner, Note: u.Base().Volume + ": clusterd, for volume " + v.Name}
}

// unreachableDisks returns why this node cannot read the disks of a shared volume, whether or not the
// volume is open. It returns nil if unreachable disks are not the problem.
func (v *volume) unreachableDisks() error {
	if v.member != nil {
		if lv := lvOf(v.dev()); lv != nil {
			return lv.Lost()
		}
		return nil
	}
	if errors.Is(v.err, groups.ErrNotFound) || errors.Is(v.err, groups.ErrMissing) {
		return v.err
	}
	return nil
}
