package snap

import (
	"cmp"
	"maps"
	"sync"
)

// Status describes the snapshots of a device.
type Status struct {
	Snapshots []Snapshot // oldest first
	// Used is the disk space of all snapshots, in bytes.
	Used int64
	// Reclaiming is set while Used includes the space of removed snapshots.
	Reclaiming bool
}

// Snapshot describes one snapshot.
type Snapshot struct {
	ID    uint64
	Label string // see SetLabel
	// Pending is set between Prepare and Commit.
	Pending bool
	// Used is the disk space of the blocks that were overwritten before the next snapshot, in bytes.
	Used int64
	// Damaged is set if Reader.Damage may return ranges.
	Damaged bool
	// Differs is the value of SetDiffers.
	Differs bool
	// Repaired is set if the device or one of its snapshots was repaired after the snapshot was taken.
	Repaired bool
}

// usageCache holds the disk space of each layer. While the chain stays the same, only the head grows.
type usageCache struct {
	sync.Mutex
	chain *chain
	used  map[uint32]int64 // by map
}

// Empty reports whether the device has no snapshots and none to clean up. It does not block.
func (d *Device) Empty() bool { return len(d.chain.Load().Layers) == 0 }

// Status returns the current snapshots. It returns false if the device is closed.
func (d *Device) Status() (Status, bool) {
	c, h, cache := d.chain.Load(), d.head.Load(), &d.usage
	cache.Lock()
	defer cache.Unlock()
	if cache.chain != c {
		cache.chain, cache.used = c, map[uint32]int64{}
	}
	s := Status{Reclaiming: c.reclaiming()}
	for _, l := range c.Layers {
		if _, known := cache.used[l.Map]; !known || h != nil && h.layer == l.Map {
			cache.used[l.Map] = d.spaceOf(l)
		}
		s.Used += cache.used[l.Map]
		if l.State != removed {
			s.Snapshots = append(s.Snapshots, l.snapshot(cache.used[l.Map]))
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.rotten, func(id uint64, _ map[int64]bool) bool { _, err := c.find(id, complete); return err != nil })
	for i := range s.Snapshots {
		s.Snapshots[i].Damaged = s.Snapshots[i].Damaged || d.rotten[s.Snapshots[i].ID] != nil
		s.Snapshots[i].Repaired = s.Snapshots[i].Repaired || s.Snapshots[i].ID <= d.repairedUpTo
	}
	return s, !c.closed
}

// List returns the snapshots in the files of a closed device, without their space. It changes nothing.
func List(files Files) (list []Snapshot, err error) {
	c, err := (&Device{o: Options{Files: files}}).loadChain()
	for _, l := range c.Layers {
		if l.State != removed {
			list = append(list, l.snapshot(0))
		}
	}
	return list, err
}

func (l *layer) snapshot(used int64) Snapshot {
	return Snapshot{l.ID, l.Label, l.State == pending, used, l.Damaged, l.Differs, l.Repaired}
}

func (d *Device) spaceOf(l layer) (total int64) {
	for _, name := range l.files() {
		if _, used, err := d.o.Files.Stat(name); err == nil { // collect may just have deleted it
			total += used
		}
	}
	return total
}

// WhyLost returns why the device no longer has a snapshot that the caller did not remove.
func (d *Device) WhyLost(id uint64) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return cmp.Or(d.lost[id], d.lost[0], "the replica no longer has the snapshot's files")
}

// noteDamage remembers a block that a read of a snapshot has found damaged.
func (d *Device) noteDamage(id uint64, blk int64) {
	const most = 4096 // later reads find the others again
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.rotten[id] == nil {
		d.rotten[id] = map[int64]bool{}
	}
	if len(d.rotten[id]) < most {
		d.rotten[id][blk] = true
	}
}
