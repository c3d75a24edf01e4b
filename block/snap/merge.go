package snap

import (
	"errors"
	"math"
)

// merger moves the entries of a removed layer to the preceding layer.
type merger struct {
	d       *Device
	number  uint32 // of into
	into    File
	index   indexReader       // of into
	kept    map[uint32]bitmap // the pages that are still needed, by log
	damaged bool
	full    error // set once the map has no space for further entries
}

// merge gives the layer with the map into the blocks of from that it does not have, and frees the
// others. It copies no data, and can be repeated after a crash.
func (d *Device) merge(into uint32, from layer) error {
	m := &merger{d: d, number: into, kept: map[uint32]bitmap{}}
	err := d.withMap(into, func(f File, index indexReader) error {
		m.into, m.index = f, index
		if err := d.scanMap(from.Map, 0, math.MaxInt64/entrySize, m.move); err != nil {
			return err
		}
		return d.syncOrDiscard(into, f)
	})
	if err != nil {
		return err
	}
	var logs []logInfo
	for _, log := range from.Logs {
		if m.kept[log.Number] != nil {
			logs = append(logs, logInfo{Number: log.Number})
		} else if m.full == nil {
			continue // the whole file is deleted
		}
		if err := m.punch(log.Number); err != nil {
			return err
		}
	}
	if m.full != nil {
		return m.full // the layer stays in the chain until there is space
	}
	return d.update(func(c *chain) error {
		if i := c.index(into); i >= 0 {
			l := &c.Layers[i]
			l.Logs, l.Damaged = append(l.Logs, logs...), l.Damaged || m.damaged
			c.drop(from.Map)
		}
		return nil
	})
}

func (m *merger) pages(log uint32) bitmap {
	if m.kept[log] == nil {
		m.kept[log] = newBitmap(math.MaxUint32)
	}
	return m.kept[log]
}

func (m *merger) move(records []record) error {
	have, err := m.d.readMap(m.into, m.index, records[0].block, records[len(records)-1].block+1, nil)
	if err != nil {
		return err
	}
	var moved []record
	for _, r := range records {
		for len(have) > 0 && have[0].block < r.block {
			have = have[1:]
		}
		if len(have) == 0 || have[0].block > r.block {
			moved = append(moved, r)
		} else if have[0] != r { // an equal entry is from an interrupted merge
			continue
		}
		m.damaged = m.damaged || r.entry == lostEntry
		if r.hasData() {
			m.pages(r.log).add(int64(r.page))
		}
	}
	if m.full == nil {
		if err = m.d.writeMap(m.number, m.into, moved); noSpace(err) {
			m.full, err = err, nil
		} else if err == nil {
			m.d.noteEntries(m.number, records) // including those of an interrupted merge
		}
	}
	return errors.Join(err, m.d.life.Err())
}

// punch frees the pages of a log that are no longer needed.
func (m *merger) punch(log uint32) error {
	size, _, err := m.d.o.Files.Stat(logName(log))
	if err != nil {
		return exceptMissing(err)
	}
	return m.d.withFile(logName(log), func(f File) error {
		for from, to := range m.pages(log).runs(0, min(blocksIn(size), math.MaxUint32), false) {
			if err := errors.Join(f.Punch(from*BlockSize, (to-from)*BlockSize), m.d.life.Err()); err != nil {
				return err
			}
		}
		return nil
	})
}
