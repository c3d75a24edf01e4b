package meta

import (
	"fmt"
	"os"
	"slices"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// Peek returns the configuration stored in a replica's metadata file, without locking or writing
// the file. It returns the same errors as Open.
func Peek(path, uuid string) (core.Config, error) {
	d, err := Look(path, uuid)
	return d.Config, err
}

// Look is like Peek, but returns all of the metadata except the dirty maps.
func Look(path, uuid string) (core.Durable, error) {
	f, err := os.Open(path)
	if err != nil {
		return core.Durable{}, fmt.Errorf("read replica metadata: %w", err)
	}
	defer f.Close()

	var best state
	var active []uint32
	newest := uint64(0)
	for k := range 2 * states {
		b, err := slot(f, int64(k)*slotSize)
		if err != nil {
			continue // use the other copy
		}
		if st, a, gen, ok := parse(b); ok && gen > newest {
			best, active, newest = st, a, gen
		}
	}

	switch {
	case newest == 0:
		err = fmt.Errorf("%w: the file has no valid state slot", ErrDamaged)
	case best.UUID != uuid:
		err = fmt.Errorf("%w: %s", ErrForeign, best.UUID)
	}
	if err != nil {
		return core.Durable{}, fmt.Errorf("read replica metadata %s: %w", path, err)
	}
	added, _ := replayRecords(f, &best, newest) // a running writer may be replacing the first records
	active = append(active, added...)
	slices.Sort(active)
	return core.Durable{Lineage: best.Lineage, Promised: best.Promised, Config: best.Config.Clone(), Commit: best.Commit,
		Active: slices.Compact(active), ExtentShift: best.Shift, Granted: best.Granted, GrantedTTL: best.GrantTTL,
		Age: best.Age, Ages: best.Ages, Boot: best.Boot, Clean: best.Clean}, nil
}
