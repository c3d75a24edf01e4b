package snap

import (
	"errors"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"
)

// retryCollect is the pause after background work has failed.
const retryCollect = 5 * time.Second

func (d *Device) collectSoon() {
	select {
	case d.wake <- struct{}{}:
	default:
	}
}

func (d *Device) collectInBackground() {
	var retry <-chan time.Time
	for {
		select {
		case <-d.life.Done():
			return
		case <-d.wake:
		case <-retry:
		}
		err := d.collect()
		if err != nil && retry == nil && d.life.Err() == nil {
			d.o.Logger.Warn("cannot clean up the snapshot files; retrying", zap.Error(err))
		}
		retry = nil
		if err != nil {
			retry = time.After(retryCollect)
		}
	}
}

// collect writes checkpoints, takes the removed layers out of the chain, builds missing indexes, and
// deletes unused files.
func (d *Device) collect() error {
	d.collecting.Lock()
	defer d.collecting.Unlock()
	for d.life.Err() == nil {
		c := d.leaveRemovedLayers()
		i := slices.IndexFunc(c.Layers, func(l layer) bool { return l.State == removed })
		var err error
		if i == 0 { // no older snapshot needs its blocks
			err = d.update(func(next *chain) error { next.drop(c.Layers[0].Map); return nil })
		} else if err = d.checkpoint(); err == nil && i > 0 {
			err = d.merge(c.Layers[i-1].Map, c.Layers[i])
		}
		if err == nil && i < 0 {
			err = d.buildIndexes()
		}
		if err = errors.Join(err, d.deleteUnusedFiles()); err != nil || i < 0 {
			return err
		}
	}
	return nil
}

func (c *chain) drop(number uint32) {
	c.Layers = slices.DeleteFunc(c.Layers, func(l layer) bool { return l.Map == number })
}

// leaveRemovedLayers returns a chain whose removed layers receive no more blocks.
func (d *Device) leaveRemovedLayers() *chain {
	d.appending <- struct{}{}
	defer func() { <-d.appending }()
	c := d.chain.Load()
	gone := func(h *head) bool {
		return h != nil && (c.index(h.layer) < 0 || c.Layers[c.index(h.layer)].State == removed)
	}
	if gone(d.prepared) {
		d.retirePrepared()
	}
	if gone(d.head.Load()) {
		d.replaceHead(c.newHead())
	}
	return c
}

// checkpoint seals the logs of former heads, and shortens the replay of the current one. The caller
// holds collecting.
func (d *Device) checkpoint() error {
	d.appending <- struct{}{}
	retired := d.retired
	d.retired = nil
	<-d.appending
	var failure error
	for _, h := range retired {
		out := h.out.Load()
		if out == nil {
			continue
		}
		err := d.syncMap(h, logInfo{Number: out.log.Number})
		failure = errors.Join(failure, err)
		if err == nil || d.life.Err() != nil {
			out.close()
			continue
		}
		d.appending <- struct{}{}
		d.retired = append(d.retired, h)
		<-d.appending
	}
	h := d.head.Load()
	if h == nil || h.out.Load() == nil {
		return failure
	}
	out := h.out.Load()
	log := out.log
	if log.Replay = out.next.Load(); log.Replay-out.checkpoint.Load() < checkpointPages {
		return failure
	}
	out.checkpoint.Store(log.Replay)
	return errors.Join(failure, d.syncMap(h, log))
}

// syncMap makes the map of h durable, and then stores the new description of its log.
func (d *Device) syncMap(h *head, log logInfo) error {
	if d.chain.Load().index(h.layer) < 0 {
		return nil
	}
	if err := d.syncOrDiscard(h.layer, h.out.Load().mapFile); err != nil {
		return err
	}
	return d.updateLayer(h.layer, func(l *layer) {
		for i := range l.Logs {
			if l.Logs[i].Number == log.Number {
				l.Logs[i] = log
			}
		}
	})
}

// syncOrDiscard syncs a map. After a failure, the kernel may have dropped any of its entries.
func (d *Device) syncOrDiscard(number uint32, mapFile File) error {
	err := d.syncMapFile(number, mapFile)
	if err != nil {
		d.Discard("a snapshot map cannot be written: " + err.Error())
	}
	return err
}

// deleteUnusedFiles deletes the maps, indexes and logs that the saved chain does not list.
func (d *Device) deleteUnusedFiles() error {
	d.saving.Lock()
	unsaved := d.unsaved
	d.saving.Unlock()
	if unsaved {
		if err := d.update(func(*chain) error { return nil }); err != nil {
			return err
		}
	}
	names, err := d.o.Files.List()
	if err != nil {
		return err
	}
	d.saving.Lock()
	d.mu.Lock()
	used := d.chain.Load().files()
	names = slices.DeleteFunc(names, func(name string) bool {
		return d.unsaved || used[name] || fileNumber(name) == 0 || d.building[fileNumber(name)]
	})
	gone := func(number uint32) bool { return !used[mapName(number)] && !d.building[number] }
	maps.DeleteFunc(d.indexes, func(number uint32, _ *mapIndex) bool { return gone(number) })
	maps.DeleteFunc(d.indexed, func(number uint32, _ bool) bool { return gone(number) })
	d.mu.Unlock()
	d.saving.Unlock()
	for _, name := range names {
		if err := d.o.Files.Remove(name); err != nil {
			return err
		}
		d.o.Space.reclaims.Add(1)
	}
	return nil
}
