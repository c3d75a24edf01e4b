package storage

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// readLoadInterval is short enough for a primary to learn of a new load before a write times out.
const readLoadInterval = 500 * time.Millisecond

// readCounters is a sample of the kernel's statistics of a disk. The zero value means that there are none.
type readCounters struct {
	at            env.Boot
	reads, millis int64
}

// parseReadCounters parses the file stat of a block device.
func parseReadCounters(stat string, now env.Boot) readCounters {
	c := readCounters{at: now}
	var merges, sectors uint64
	if _, err := fmt.Sscan(stat, &c.reads, &merges, &sectors, &c.millis); err != nil {
		return readCounters{}
	}
	return c
}

// loadSince returns the load between an earlier sample and c.
func (c readCounters) loadSince(old readCounters) core.ReadLoad {
	reads, millis := c.reads-old.reads, c.millis-old.millis
	if old.at == 0 || c.at <= old.at || reads <= 0 || millis <= 0 { // the counters can wrap around
		return core.ReadLoad{}
	}
	return core.ReadLoad{Latency: time.Duration(millis/reads) * time.Millisecond,
		PerSecond: int64(float64(reads) / c.at.Sub(old.at).Seconds())}
}

// noteVolumeDisk records the disk of a replica that is being opened, so that watchReadLoad never waits
// for a hung filesystem.
func (rs *replicas) noteVolumeDisk(rec *fsmstorage.Volume) {
	var st unix.Stat_t
	if rec.Store == "" && unix.Stat(rs.files().storePath(rec.Config.UUID), &st) == nil {
		rs.disk.Store(st.Dev)
	}
}

// watchReadLoad reports the reads of the volume directory's disk to the replicas until ctx ends.
func (rs *replicas) watchReadLoad(ctx context.Context, mesh *replica.Mesh) {
	var last readCounters
	for rs.clock.Sleep(ctx, readLoadInterval) == nil {
		disk := rs.disk.Load()
		// A filesystem without a block device of its own has no such file.
		stat, _ := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(disk), unix.Minor(disk)))
		now := parseReadCounters(string(stat), rs.clock.Now())
		mesh.SetReadLoad(now.loadSince(last))
		last = now
	}
}
