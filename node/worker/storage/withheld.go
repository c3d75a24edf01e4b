package storage

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// While a volume is withheld from its hosts, the primary's worker writes to it. The gate stays closed
// until the last of those writes has returned (SAFETY §9.9).

// writePermit allows the worker to write for one operation and one lease. The zero value allows
// nothing.
type writePermit struct {
	lease    uint64
	rollback uint64 // Rollback.Undo, or 0 for another operation
}

// withholding is the permit of a replica, and the number of calls that are using it.
type withholding struct {
	mu     sync.Mutex
	permit writePermit
	calls  int
}

// setRole installs the role of a volume like VolumeGate.SetRole, but keeps hosts out of a withheld
// volume.
func (v *volume) setRole(rec *fsmstorage.Volume, role Role) (reset bool) {
	if v.member == nil {
		return v.gate.SetRole(role)
	}
	var permit writePermit
	if role.Access == Serving && rec.Withheld() && (rec.Loading == nil || rec.CheckFilling() == nil) {
		permit.lease = role.Lease
		if rec.Rollback != nil {
			permit.rollback = rec.Rollback.Undo
		}
	}
	x := &v.member.withholding
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.calls > 0 && permit != x.permit {
		permit = writePermit{} // the last call has the volume checked again
	}
	x.permit = permit
	if role.Access == Serving && (rec.Withheld() || x.calls > 0) {
		role.Access = Transition
	}
	return v.gate.SetRole(role)
}

var errNotWithheld = fmt.Errorf("%w: this node is not serving the volume exclusively", block.ErrFenced)

// withheldDevice is a volume for which the worker has a permit. Once the permit has ended, the calls
// that modify the volume return an error that matches block.ErrFenced.
type withheldDevice struct {
	block.Device
	service *snapshotService
	m       *localReplica
	permit  writePermit
}

// openWithheld waits until this node serves the volume for the given rollback, or for another
// operation if that is 0, and until the commands of all hosts have completed.
func (ss *snapshotService) openWithheld(ctx context.Context, m *localReplica, rollback uint64) (*withheldDevice, error) {
	for {
		m.withholding.mu.Lock()
		permit := m.withholding.permit
		m.withholding.mu.Unlock()
		if permit.lease != 0 && permit.rollback == rollback && m.gate.in.Load() == 0 {
			return &withheldDevice{m.rep.Device(), ss, m, permit}, nil
		}
		if ss.clock.Sleep(ctx, 10*time.Millisecond) != nil {
			return nil, errNotWithheld
		}
	}
}

// use runs a call if the permit is valid, and reports success only if its lease still is.
func (d *withheldDevice) use(call func() error) error {
	x := &d.m.withholding
	leased := func() bool { return d.m.rep.Valid(d.permit.lease, d.service.clock.Now()) == nil }
	x.mu.Lock()
	if x.permit != d.permit || !leased() {
		x.mu.Unlock()
		return errNotWithheld
	}
	x.calls++
	x.mu.Unlock()

	err := call()

	x.mu.Lock()
	defer x.mu.Unlock()
	x.calls--
	if x.permit != d.permit {
		d.service.checkVolume(d.m.uuid)
	}
	if err == nil && !leased() {
		return errNotWithheld
	}
	return err
}

func (d *withheldDevice) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	return d.use(func() error { return d.Device.WriteAt(ctx, p, off, fl) })
}

func (d *withheldDevice) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	return d.use(func() error { return d.Device.WriteZeroes(ctx, off, n, fl) })
}

func (d *withheldDevice) Unmap(ctx context.Context, off, n int64) error {
	return d.use(func() error { return d.Device.Unmap(ctx, off, n) })
}

func (d *withheldDevice) Flush(ctx context.Context) error {
	return d.use(func() error { return d.Device.Flush(ctx) })
}

// Close leaves the volume open.
func (*withheldDevice) Close() error { return nil }
