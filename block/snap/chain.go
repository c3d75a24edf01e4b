package snap

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
)

// chain lists the layers, oldest first. A published chain is never modified.
type chain struct {
	Generation uint64  `json:"generation"`
	Layers     []layer `json:"layers"`

	closed bool // the device is closed
}

type layerState string

const (
	pending  layerState = "pending"  // between Prepare and Commit; only the last layer
	complete layerState = "complete" // a snapshot
	removed  layerState = "removed"  // only older snapshots use it; collect merges or drops it
)

// layer holds the blocks that were overwritten between its snapshot and the next one.
type layer struct {
	ID    uint64     `json:"id"`
	State layerState `json:"state"`
	Size  int64      `json:"size"`
	Label string     `json:"label,omitempty"`
	// Map is the number of the map file. It identifies the layer, because a removed layer may have
	// the same ID as a complete one.
	Map  uint32    `json:"map"`
	Logs []logInfo `json:"logs,omitempty"`
	// Damaged is set if the map may list unreadable blocks.
	Damaged bool `json:"damaged,omitempty"`
	// Differs is the value of SetDiffers.
	Differs bool `json:"differs,omitempty"`
	// Repaired is set by MarkRepaired.
	Repaired bool `json:"repaired,omitempty"`
}

// logInfo describes a log. The map has all entries of a sealed log.
type logInfo struct {
	Number uint32 `json:"number"`
	// Nonce is a random number in every batch header, so that a host's data cannot pass for a header.
	// It is 0 if the log is sealed.
	Nonce uint64 `json:"nonce,omitempty"`
	// Replay is the page of the first batch whose entries may be missing from the map.
	Replay uint32 `json:"replay,omitempty"`
}

// find returns the index of the layer with the given ID and state.
func (c *chain) find(id uint64, state layerState) (int, error) {
	switch i := slices.IndexFunc(c.Layers, func(l layer) bool { return l.ID == id && l.State == state }); {
	case c.closed:
		return -1, block.ErrClosed
	case i < 0:
		return -1, ErrNotFound
	default:
		return i, nil
	}
}

// index returns the index of the layer with the given map, or -1.
func (c *chain) index(number uint32) int {
	return slices.IndexFunc(c.Layers, func(l layer) bool { return l.Map == number })
}

// files returns the names of the layer's files. The index need not exist.
func (l *layer) files() []string {
	names := []string{mapName(l.Map), indexName(l.Map)}
	for _, log := range l.Logs {
		names = append(names, logName(log.Number))
	}
	return names
}

// files returns the names of all files in use.
func (c *chain) files() map[string]bool {
	names := map[string]bool{}
	for _, l := range c.Layers {
		for _, name := range l.files() {
			names[name] = true
		}
	}
	return names
}

// update saves and then publishes a changed copy of the chain. After an error, a restart may find
// either chain, so both must be safe.
func (d *Device) update(change func(*chain) error) error {
	d.saving.Lock()
	defer d.saving.Unlock()
	old := d.chain.Load()
	if old.closed {
		return block.ErrClosed
	}
	next := &chain{Layers: slices.Clone(old.Layers)}
	for i := range next.Layers {
		next.Layers[i].Logs = slices.Clone(next.Layers[i].Logs)
	}
	if err := change(next); err != nil {
		return err
	}
	if invariants.Enabled {
		d.assertUpdate(old, next)
	}
	if err := d.saveChain(next); err != nil {
		return err
	}
	d.chain.Store(next)
	d.o.OnChange()
	return nil
}

// updateLayer is like update, for the layer with the given map. A missing layer is not an error.
func (d *Device) updateLayer(number uint32, change func(*layer)) error {
	return d.update(func(c *chain) error {
		if i := c.index(number); i >= 0 {
			change(&c.Layers[i])
		}
		return nil
	})
}

// Both chain files are overwritten in place, one after the other. A power cut then leaves one
// intact, and later damage to one does not bring back an older chain.
var chainNames = [2]string{"chain.a", "chain.b"}

const (
	chainMagic  = "BHSNAP\x00\x01"
	chainHeader = 16 // magic, crc32c of the JSON, length of the JSON
	maxChain    = 64 << 20
)

var (
	be         = binary.BigEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

func checksum(p []byte) uint32 { return crc32.Checksum(p, castagnoli) }

// saveChain makes c durable. The caller holds saving.
func (d *Device) saveChain(c *chain) (err error) {
	defer func() { d.unsaved = err != nil }()
	files := d.o.Files
	if len(c.Layers) == 0 && errors.Join(files.Remove(chainNames[0]), files.Remove(chainNames[1]), files.Sync()) == nil {
		return nil
	}
	d.generation++
	c.Generation = d.generation
	text, err := json.Marshal(c)
	if err != nil {
		return err
	}
	data := append(be.AppendUint32(be.AppendUint32([]byte(chainMagic), checksum(text)), uint32(len(text))), text...)
	for i := range chainNames {
		if err := d.writeChain(chainNames[(d.firstCopy+i)%2], data); err != nil {
			d.firstCopy = (d.firstCopy + i) % 2
			return fmt.Errorf("save the list of snapshots: %w", err)
		}
	}
	if len(d.chain.Load().Layers) == 0 || len(c.Layers) == 0 || d.unsaved {
		return files.Sync() // the files may be new
	}
	return nil
}

func (d *Device) writeChain(name string, data []byte) error {
	f, err := d.o.Files.Open(name, true)
	if err != nil {
		return err
	}
	if err = f.WriteAt(data, 0); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// loadChain returns the newest intact chain, or an empty one if there are no chain files.
func (d *Device) loadChain() (*chain, error) {
	best := &chain{}
	var failures error
	for i, name := range chainNames {
		c := &chain{}
		if err := d.withFile(name, c.read); err != nil {
			failures = errors.Join(failures, exceptMissing(err))
		} else if c.Generation > best.Generation {
			best, d.generation, d.firstCopy = c, c.Generation, 1-i
		}
	}
	if best.Generation == 0 {
		return best, failures
	}
	// The previous process may have died before its sync, and the other copy is overwritten next.
	return best, d.withFile(chainNames[1-d.firstCopy], File.Sync)
}

func (c *chain) read(f File) error {
	damaged := errors.New("the list of snapshots is damaged")
	header := make([]byte, chainHeader)
	if err := f.ReadAt(header, 0); err != nil {
		return err
	}
	if string(header[:8]) != chainMagic || be.Uint32(header[12:]) > maxChain {
		return damaged
	}
	text := make([]byte, be.Uint32(header[12:]))
	if err := f.ReadAt(text, chainHeader); err != nil {
		return err
	}
	if checksum(text) != be.Uint32(header[8:]) {
		return damaged
	}
	return json.Unmarshal(text, c)
}
