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
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/link"
)

// A volume on a logical volume that hosts share lies on disks that all of them reach. One node serves it, under the
// volume's cluster lock; the others show it at ports in standby, so that initiators know their paths when it moves.
//
// Nothing on these disks refuses an old writer. So this node writes no longer than others wait for it: there is no
// orphan time, and who was evicted opens the volume anew, with another lock.

// front is such a volume as the target of each node shows it: the same device, whoever has it open.
type front struct {
	info atomic.Pointer[block.Info]
	dev  atomic.Pointer[block.Device] // that was open here last; nil: none was
}

var (
	_ block.Device  = (*front)(nil)
	_ block.Wrapper = (*front)(nil)
)

// be is what the record says.
func (f *front) be(c *replica.Config) {
	f.info.Store(&block.Info{Size: c.Size, BlockSize: c.BlockSize, PhysBlock: max(c.BlockSize, 4096),
		Caps: block.Caps{WriteCache: true}})
}

// Inner implements block.Wrapper.
func (f *front) Inner() block.Device {
	if d := f.dev.Load(); d != nil {
		return *d
	}
	return nil
}

// Info implements block.Device.
func (f *front) Info() block.Info {
	i := *f.info.Load()
	if d := f.Inner(); d != nil {
		i.Caps.ReadOnly = d.Info().Caps.ReadOnly
	}
	return i
}

func (f *front) do(call func(d block.Device) error) error {
	d := f.Inner()
	if d == nil {
		return fmt.Errorf("%w: this node does not serve the volume", block.ErrClosed)
	}
	return call(d)
}

// ReadAt implements block.Device, as the others do.
func (f *front) ReadAt(ctx context.Context, p []byte, off int64) error {
	return f.do(func(d block.Device) error { return d.ReadAt(ctx, p, off) })
}

// WriteAt implements block.Device.
func (f *front) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	return f.do(func(d block.Device) error { return d.WriteAt(ctx, p, off, fl) })
}

// Flush implements block.Device.
func (f *front) Flush(ctx context.Context) error {
	return f.do(func(d block.Device) error { return d.Flush(ctx) })
}

// Unmap implements block.Device.
func (f *front) Unmap(ctx context.Context, off, n int64) error {
	return f.do(func(d block.Device) error { return d.Unmap(ctx, off, n) })
}

// WriteZeroes implements block.Device.
func (f *front) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	return f.do(func(d block.Device) error { return d.WriteZeroes(ctx, off, n, fl) })
}

// Extents implements block.Device.
func (f *front) Extents(ctx context.Context, off, n int64) (out []block.Extent, err error) {
	err = f.do(func(d block.Device) (err error) { out, err = d.Extents(ctx, off, n); return err })
	return out, err
}

// Close implements block.Device: who has opened the volume closes it.
func (f *front) Close() error { return nil }

// shares has a shared volume open here as long as this node may serve it, and tells whether it may. Who is to
// give it to another node answers what is under way first; then commands wait, and go to that one.
func (w *worker) shares(ctx context.Context, want *desired, v *volume, rec *fsmstorage.Volume) bool {
	if v.front == nil {
		v.front = &front{}
	}
	c := &rec.Config
	v.front.be(c)
	w.openMesh(ctx, want) // requests on reservations go to who serves it

	here := c.Primary == want.node && want.inc != 0
	gives := here && c.Preferred != "" && c.Preferred != want.node
	if v.drained != nil && !gives { // somebody has thought better of it
		v.drained = nil
		v.gate.Hold(false)
	}
	switch {
	case here && !gives && v.under == want.inc:
		return true
	case gives && v.member != nil && !w.drains(ctx, v):
		return true
	}

	if !w.opened(v) || w.closing(v) || gives && !w.free(ctx, want, v, rec) {
		return false
	}
	v.err, v.under, v.drained = nil, want.inc, nil
	if gives {
		w.ask(ctx, v, link.VolumeGiven, link.VolumeRequest{UUID: v.uuid, Epoch: c.Epoch})
	}
	return here && !gives
}

// free tells whether this node has no lock of a volume that it does not have open, and gives it back beside the loop. A
// worker that was killed has left it, and so has one that found no lock manager: nobody else could ever open the volume.
func (w *worker) free(ctx context.Context, want *desired, v *volume, rec *fsmstorage.Volume) bool {
	r := want.members.Members[want.node]
	u, err := storeurl.Parse(rec.Store)
	if !rec.Reaches() || err != nil || v.freed.Load() == rec.Config.Epoch || r == nil || !r.Roles.Host {
		return true // who is no host takes no locks
	}
	closed := make(chan error, 1)
	v.closed = closed
	w.wg.Go(func() {
		fctx, cancel := context.WithTimeout(ctx, openShared)
		defer cancel()
		err := w.logical(rec).Free(fctx, u.Base().Group)
		if err == nil {
			v.freed.Store(rec.Config.Epoch)
		}
		closed <- err
		w.stir(v.uuid)
	})
	return false
}

// drains holds commands back, and tells whether those that had begun have ended or had their time.
func (w *worker) drains(ctx context.Context, v *volume) bool {
	if v.drained == nil {
		done := make(chan struct{})
		v.drained = done
		v.gate.Hold(true)
		w.wg.Go(func() {
			v.gate.drain(ctx, handDrain)
			close(done)
			w.stir(v.uuid)
		})
	}
	select {
	case <-v.drained:
		return true
	default:
		return false
	}
}

// errUnleased is that others may have the lock of a volume, or soon.
var errUnleased = errors.New("the node lease is over")

// leased is the right to serve under a member's lease, as long as the node lease runs under which the volume was
// locked: who was evicted since has lost the lock, even if he is back before his worker has heard of it.
func (g *VolumeGate) leased(under uint64, valid func(uint64, env.Boot) error) func(uint64, env.Boot) error {
	return func(lease uint64, now env.Boot) error {
		if now >= g.node.LeaseEnd() || g.node.Node() != under {
			return errUnleased
		}
		return valid(lease, now)
	}
}

// openShared is how long one attempt to open such a volume may take: locks stand still until a dead node is fenced.
const openShared = 15 * time.Second

// logical are the logical volumes that a volume may lie on.
func (w *worker) logical(v *fsmstorage.Volume) lvmap.Here {
	if !v.Reaches() {
		return lvmap.Here{Size: v.Config.Size}
	}
	u, err := storeurl.Parse(v.Store)
	if err != nil {
		return lvmap.Here{Size: v.Config.Size}
	}
	return lvmap.Here{DLM: filepath.Join(w.cfg.RunDir, dlm.SocketName), Cluster: w.reps.members().Name, ID: v.LV,
		Size: v.Config.Size, Owner: lockd.ServedOwner, Note: u.Base().Volume + ": clusterd, for volume " + v.Name}
}

// outOfReach is why this node cannot read the disks of a shared volume, open or not; nil: that is not what keeps it
// from serving the volume.
func (v *volume) outOfReach() error {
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
