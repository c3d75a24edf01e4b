package snap

import (
	"cmp"
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
)

// assertUpdate panics unless next is a valid successor of old. It runs before next is saved. The
// caller holds saving.
func (d *Device) assertUpdate(old, next *chain) {
	d.mu.Lock()
	lastFile := d.lastFile
	d.mu.Unlock()
	err := cmp.Or(next.checkLayers(), next.checkFiles(lastFile), next.checkSuccessorOf(old))
	if err == nil && len(old.Layers) > 0 { // recover publishes the chain before the head
		err = d.checkHead(next)
	}
	if err != nil {
		invariants.Failf("snapshot chain: %v: the layers were %+v and are %+v", err, old.Layers, next.Layers)
	}
}

// assertHead panics unless the head matches the chain. The caller holds appending, or has not
// shared d yet.
func (d *Device) assertHead() {
	c := d.chain.Load()
	if err := d.checkHead(c); err != nil {
		invariants.Failf("snapshot chain: %v: the layers are %+v", err, c.Layers)
	}
}

// checkLayers checks that an ID identifies one snapshot, and that only the last layer is pending.
func (c *chain) checkLayers() error {
	ids := invariants.Unique[uint64]{}
	for i, l := range c.Layers {
		switch l.State {
		case complete:
			if err := ids.Add("snapshot ID", l.ID, mapName(l.Map)); err != nil {
				return err
			}
		case pending:
			if i != len(c.Layers)-1 {
				return fmt.Errorf("the pending layer %d is not the last layer", l.Map)
			}
		case removed:
		default:
			return fmt.Errorf("layer %d has the unknown state %q", l.Map, l.State)
		}
	}
	return nil
}

// checkFiles checks that each file belongs to one layer, and that no new file can get its number.
func (c *chain) checkFiles(lastFile uint32) error {
	seen := map[string]bool{}
	for _, l := range c.Layers {
		for _, name := range l.files() {
			switch number := fileNumber(name); {
			case number == 0 || number > lastFile:
				return fmt.Errorf("file %s is not among the %d allocated numbers", name, lastFile)
			case seen[name]:
				return fmt.Errorf("file %s is listed twice", name)
			}
			seen[name] = true
		}
	}
	return nil
}

// checkSuccessorOf checks that the change from old to c keeps the contents of every snapshot.
func (c *chain) checkSuccessorOf(old *chain) error {
	positions := make(map[uint32]int, len(c.Layers))
	for i, l := range c.Layers {
		positions[l.Map] = i
	}
	previous := -1
	for _, was := range old.Layers {
		i, kept := positions[was.Map]
		if !kept {
			if was.State != removed {
				return fmt.Errorf("layer %d was dropped before it was removed", was.Map)
			}
			continue
		}
		switch l := &c.Layers[i]; {
		case i < previous:
			return fmt.Errorf("layer %d has changed its position", l.Map)
		case l.State != was.State && l.State != removed && was.State != pending:
			return fmt.Errorf("layer %d went back from %s to %s", l.Map, was.State, l.State)
		case l.ID != was.ID || l.Size != was.Size && was.State != pending:
			return fmt.Errorf("layer %d has changed its ID or size", l.Map)
		case len(l.Logs) < len(was.Logs):
			return fmt.Errorf("layer %d has lost a log", l.Map)
		}
		previous = i
	}
	return nil
}

// checkHead checks that writes preserve the old blocks of every snapshot in c. That requires a head
// that is not older than any snapshot, and that covers all their blocks.
func (d *Device) checkHead(c *chain) error {
	h, position := d.head.Load(), -1
	if d.life.Err() != nil {
		return nil // Close has blocked all writes, and removes the head
	}
	if h != nil {
		if position = c.index(h.layer); position < 0 {
			return fmt.Errorf("the head's layer %d is not in the chain", h.layer)
		}
	}
	for i, l := range c.Layers {
		switch {
		case l.State != complete:
		case i > position:
			return fmt.Errorf("no head preserves the blocks of snapshot %d", l.ID)
		case blocksIn(l.Size) > h.blocks:
			return fmt.Errorf("the head covers %d blocks, but snapshot %d has %d", h.blocks, l.ID, blocksIn(l.Size))
		}
	}
	return nil
}
