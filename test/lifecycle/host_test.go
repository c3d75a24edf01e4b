package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// targetOf returns the target on which the volume is LUN 1, and creates one if there is none. Each
// volume has its own target, because a session on a target counts as a user of all its volumes.
func (w *world) targetOf(v *modelVolume) (iqn string) {
	w.t.Helper()
	if luns := w.show(v).LUNs; len(luns) > 0 {
		iqn, _, _ = strings.Cut(luns[0], "/")
		return iqn
	}
	var target api.Target
	open := true
	w.call("POST", api.PathTargets, api.TargetCreate{Name: w.newName("t"), IfNotExists: true}, &target)
	w.post(api.PathACLs, api.ACLChange{Target: target.IQN, Open: &open})
	w.post(api.PathLUNs, api.LUNCreate{Target: target.IQN, Volume: v.uuid, LUN: 1, IfNotExists: true})
	return target.IQN
}

// unmap deletes the targets of a volume with their LUNs.
func (w *world) unmap(v *modelVolume) {
	w.t.Helper()
	for _, lun := range w.show(v).LUNs {
		iqn, _, _ := strings.Cut(lun, "/")
		w.remove(api.PathTargets + "/" + iqn + "?force=1")
	}
}

// open logs the host in to all machines.
func (w *world) open(ctx context.Context, iqn string) (*multipath.Device, error) {
	o := multipath.Options{Session: initiator.Config{InitiatorName: initiatorName}}
	for _, n := range w.Nodes {
		o.Paths = append(o.Paths, multipath.Target{Portal: n.IP + ":3260", IQN: iqn, LUN: 1})
	}
	return multipath.Open(ctx, o)
}

// withDisk logs the host in, runs f, flushes and logs out. It repeats all of that after an error.
func (w *world) withDisk(v *modelVolume, f func(context.Context, block.Device) error) {
	w.t.Helper()
	iqn := w.targetOf(v)
	testwait.Until(w.t, "the host can use volume "+v.name, stepLimit, func() error {
		ctx, cancel := context.WithTimeout(w.t.Context(), 20*time.Second)
		defer cancel()
		dev, err := w.open(ctx, iqn)
		if err != nil {
			return err
		}
		if size := dev.Info().Size; size < int64(len(v.data)) {
			err = fmt.Errorf("DATA LOSS: the volume has %d bytes and should have %d", size, len(v.data))
		} else {
			err = f(ctx, dev)
		}
		return errors.Join(err, dev.Close())
	})
}

// readVolume returns everything that the host reads from a volume.
func (w *world) readVolume(v *modelVolume) (data []byte) {
	w.t.Helper()
	w.withDisk(v, func(ctx context.Context, dev block.Device) error {
		data = make([]byte, dev.Info().Size)
		return dev.ReadAt(ctx, data, 0)
	})
	return data
}

// export returns the contents of a snapshot as a node reads them. If snapshot is empty, the cluster
// takes a temporary one.
func (w *world) export(n *cluster.Node, v *modelVolume, snapshot string) ([]byte, error) {
	var e api.Export
	if err := w.send(n, "POST", api.PathExports, api.ExportCreate{Volume: v.uuid, Snapshot: snapshot}, &e); err != nil {
		return nil, err
	}
	path := api.PathExports + "/" + e.ID
	defer w.remove(path)
	var data api.RawBody
	if err := w.send(n, "GET", fmt.Sprintf("%s/data?offset=0&length=%d", path, e.Size), nil, &data); err != nil {
		return nil, err
	}
	return data, nil
}

// change is one command of a host that changes a range of a volume to data.
type change struct {
	offset int
	data   []byte
	how    func(ctx context.Context, dev block.Device, c change) error
}

func byWrite(ctx context.Context, dev block.Device, c change) error {
	return dev.WriteAt(ctx, c.data, int64(c.offset), 0)
}

func byUnmap(ctx context.Context, dev block.Device, c change) error {
	return dev.Unmap(ctx, int64(c.offset), int64(len(c.data)))
}

func byWriteSame(ctx context.Context, dev block.Device, c change) error {
	return dev.WriteZeroes(ctx, int64(c.offset), int64(len(c.data)), 0)
}

// randomRange returns a change that zeroes some blocks of v. It favors both ends of the volume.
func randomRange(rnd *rand.Rand, v *modelVolume) change {
	blocks := len(v.data) / v.blockSize
	n := min(blocks, pick(rnd, []int{1, 1, 3, 8, 9, 17, 130, blocks}))
	first := pick(rnd, []int{0, blocks - n, rnd.IntN(blocks - n + 1), rnd.IntN(blocks - n + 1)})
	return change{offset: first * v.blockSize, data: make([]byte, n*v.blockSize)}
}

func randomWrite(rnd *rand.Rand, v *modelVolume) change {
	c := randomRange(rnd, v)
	c.data, c.how = randomBytes(rnd, len(c.data)), byWrite
	return c
}

func randomBytes(rnd *rand.Rand, n int) []byte {
	var seed [32]byte
	copy(seed[:], fmt.Sprint(rnd.Uint64()))
	data := make([]byte, n)
	_, _ = rand.NewChaCha8(seed).Read(data) // never fails
	return data
}

func pick[T any](rnd *rand.Rand, from []T) T { return from[rnd.IntN(len(from))] }

// apply makes the host send the changes and a flush, and records the changes in the model.
func (w *world) apply(v *modelVolume, changes ...change) {
	w.t.Helper()
	w.withDisk(v, func(ctx context.Context, dev block.Device) error {
		for _, c := range changes {
			if err := c.how(ctx, dev, c); err != nil {
				return err
			}
		}
		return dev.Flush(ctx)
	})
	for _, c := range changes {
		copy(v.data[c.offset:], c.data)
	}
}

// write makes the host write to a few random ranges.
func (w *world) write(v *modelVolume) {
	w.t.Helper()
	var changes []change
	for range 1 + w.rnd.IntN(4) {
		changes = append(changes, randomWrite(w.rnd, v))
	}
	w.apply(v, changes...)
}

// overwrite makes the host replace all data of a volume.
func (w *world) overwrite(v *modelVolume) {
	w.t.Helper()
	w.apply(v, change{data: randomBytes(w.rnd, len(v.data)), how: byWrite})
}

// whileWriting runs f while the host keeps writing to v and flushing. f must not use v's data.
func (w *world) whileWriting(v *modelVolume, f func()) {
	w.t.Helper()
	var dev *multipath.Device
	iqn := w.targetOf(v)
	testwait.Until(w.t, "the host opens volume "+v.name, stepLimit, func() (err error) {
		ctx, cancel := context.WithTimeout(w.t.Context(), 20*time.Second)
		defer cancel()
		dev, err = w.open(ctx, iqn)
		return err
	})
	rnd := rand.New(rand.NewPCG(w.rnd.Uint64(), 0))
	ctx, stop := context.WithCancel(w.t.Context())
	var writer sync.WaitGroup
	var unflushed []change // at most one
	writer.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(25 * time.Millisecond) {
			if unflushed == nil {
				unflushed = []change{randomWrite(rnd, v)}
			}
			if c := unflushed[0]; byWrite(w.t.Context(), dev, c) == nil && dev.Flush(w.t.Context()) == nil {
				copy(v.data[c.offset:], c.data)
				unflushed = nil
			}
		}
	})
	defer stop()
	f()
	stop()
	writer.Wait()
	_ = dev.Close() // every write has had its own flush
	if unflushed != nil {
		w.apply(v, unflushed...)
	}
}
