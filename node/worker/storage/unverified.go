package storage

import (
	"bytes"
	"context"
	"errors"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// guardAgainstDamage marks the checksums of an in-sync replica as exact if the volume has other replicas.
func (m *localReplica) guardAgainstDamage(want *desired, rec *fsmstorage.Volume) {
	if sums := checksumsOf(m.rep.Device()); sums != nil {
		sums.SetExact(rec.Config.InSync(want.node) && len(rec.Config.Others) > 0)
	}
}

// awaitsOutdatedReplica reports whether a resync may yet supply blocks that a crash has left in doubt.
// A new snapshot ends the wait, because it cannot read those blocks. opened is the record from when
// the backing store was opened.
func (rs *replicas) awaitsOutdatedReplica(opened *fsmstorage.Volume) bool {
	rec := rs.stateOf(opened.Config.UUID).rec
	if rec == nil {
		rec = opened
	}
	return len(rec.Config.Others) > 0 && rec.LastSnapshot == opened.LastSnapshot
}

// otherVersions is the checksum layer as a device for the other versions of its unverified blocks. A
// write offers a version, and a read returns a version that was kept.
type otherVersions struct {
	block.Device
	sums *integrity.Device
	// plaintext is the version that a write offers, before its encryption.
	plaintext []byte
}

// WriteAt also offers the version in which the zeroed sectors were never written, because an encrypted
// replica stores such sectors as zeroes.
func (d otherVersions) WriteAt(ctx context.Context, p []byte, off int64, _ block.Flags) error {
	if err := d.sums.Offer(ctx, p, off); err != nil {
		return err
	}
	sparse := withHolesOf(d.plaintext, p)
	if bytes.Equal(sparse, p) {
		return nil
	}
	return d.sums.Offer(ctx, sparse, off)
}

// withHolesOf returns a copy of stored with zeroes in each sector that has only zeroes in plaintext.
func withHolesOf(plaintext, stored []byte) []byte {
	var hole [512]byte
	out := bytes.Clone(stored)
	for at := 0; at+len(hole) <= min(len(plaintext), len(out)); at += len(hole) {
		if bytes.Equal(plaintext[at:at+len(hole)], hole[:]) {
			copy(out[at:], hole[:])
		}
	}
	return out
}

func (d otherVersions) ReadAt(_ context.Context, p []byte, off int64) error {
	return d.sums.ReadKept(p, off)
}

// plaintextVersions is otherVersions for the plaintext that replicas exchange.
type plaintextVersions struct {
	*integrity.Device
	stack block.Device
}

func (v plaintextVersions) view(offered []byte) block.Device {
	return plaintextView(v.stack, otherVersions{v.Device, v.Device, offered})
}

// Offer implements replica.Verifier.
func (v plaintextVersions) Offer(ctx context.Context, p []byte, off int64) error {
	return v.view(p).WriteAt(ctx, p, off, 0)
}

// verifierOf returns the value for replica.Options.Verifier.
func verifierOf(stack block.Device) replica.Verifier {
	if sums := checksumsOf(stack); sums != nil {
		return plaintextVersions{sums, stack}
	}
	return nil
}

// acceptUnverified carries out an operator's decision about unverified blocks in the background.
func (w *worker) acceptUnverified(ctx context.Context, m *localReplica, version string) {
	sums := checksumsOf(m.rep.Device())
	if sums == nil {
		return
	}
	w.wg.Go(func() {
		var err error
		if m.snapshots != nil {
			m.snapshots.MarkRepaired() // no write has tracked the blocks that are accepted
		}
		if version == ipc.AcceptKept {
			err = restoreKept(ctx, plaintextVersions{sums, m.rep.Device()})
		}
		if err == nil {
			err = sums.ClearUnverified()
		}
		if err != nil {
			w.log.Error("cannot resolve the unverified blocks of a volume", zap.String("uuid", m.uuid), zap.Error(err))
		}
		w.checkVolume(m.uuid)
	})
}

// restoreKept writes the kept versions to the volume with ordinary replicated writes.
func restoreKept(ctx context.Context, v plaintextVersions) error {
	offsets, err := v.KeptOffsets(ctx)
	if err != nil {
		return err
	}
	for _, off := range offsets {
		p := block.Alloc(int(min(core.SumSize, v.stack.Info().Size-off)))
		if err := v.view(nil).ReadAt(ctx, p, off); err != nil {
			return errors.Join(err, v.stack.Flush(ctx))
		}
		if err := v.stack.WriteAt(ctx, p, off, 0); err != nil {
			return err
		}
	}
	return v.stack.Flush(ctx)
}
