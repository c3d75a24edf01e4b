package replica

import (
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
)

// A sole replica has no activity log. Its metadata instead has a mark that is durable before a write
// enters the write cache, and that is cleared soon after the caller has flushed its last write. The
// mark shows whether a power loss may have taken acknowledged writes (SAFETY §1.53).

const (
	// formatWithCacheMark is the cluster format from which the mark is set.
	formatWithCacheMark = 4
	// cacheMarkDelay is how long the mark outlasts the last flush, so that a busy volume does not sync
	// its metadata for every write.
	cacheMarkDelay = 2 * time.Second
)

// cacheMark tracks the writes of direct mode that need a flush.
type cacheMark struct {
	enabled      bool          // the backing store has a write cache, and its metadata survives a restart
	begun, ended atomic.Uint64 // numbers of such writes
	flushed      atomic.Uint64 // a value of begun whose writes are all durable
	flushes      chan struct{} // wakes clearCacheMark

	mu  sync.Mutex // held while the mark changes
	set atomic.Bool
}

// tracks reports whether a write in direct mode needs the mark.
func (v *Volume) tracks(fl block.Flags) bool {
	return v.cached.enabled && fl&block.FUA == 0 && v.o.ClusterFormat() >= formatWithCacheMark
}

// tryBeginCached counts a write that needs the mark, unless the mark must be written first.
func (v *Volume) tryBeginCached() bool {
	v.cached.begun.Add(1)
	if v.cached.set.Load() {
		return true
	}
	v.cached.ended.Add(1)
	return false
}

// writeDirect runs a write in direct mode.
func (v *Volume) writeDirect(fl block.Flags, write func() error) error {
	if !v.tracks(fl) {
		return write()
	}
	c := &v.cached
	c.begun.Add(1)
	defer c.ended.Add(1)
	if !c.set.Load() {
		c.mu.Lock()
		if !c.set.Load() {
			v.saveCacheMark(true)
			c.set.Store(true)
		}
		c.mu.Unlock()
	}
	return write()
}

// flushDirect runs a flush in direct mode.
func (v *Volume) flushDirect(flush func() error) error {
	c := &v.cached
	ended := c.ended.Load()
	complete := ended == c.begun.Load()
	err := flush()
	if err == nil {
		v.clearLossMark()
	}
	if err == nil && complete && c.set.Load() {
		c.flushed.Store(ended)
		notify(c.flushes)
	}
	return err
}

// clearCacheMark clears the mark whenever no write has followed a flush for cacheMarkDelay.
func (v *Volume) clearCacheMark() {
	for c := &v.cached; ; {
		select {
		case <-v.run.Done():
			return
		case <-c.flushes:
		}
		flushed := c.flushed.Load()
		if v.o.Clock.Sleep(v.run, cacheMarkDelay) != nil || c.begun.Load() != flushed {
			continue
		}
		c.mu.Lock()
		// A write counts itself before it reads set, so it is either seen here or waits for mu.
		if was := c.set.Swap(false); c.begun.Load() != flushed {
			c.set.Store(was)
		} else if was {
			v.saveCacheMark(false)
		}
		c.mu.Unlock()
	}
}

// saveCacheMark only logs an error, because the data of a sole replica does not depend on its metadata.
func (v *Volume) saveCacheMark(set bool) {
	v.metaWrites.Lock()
	defer v.metaWrites.Unlock()
	if err := v.meta.SetCached(set); err != nil {
		v.log.Error("cannot record whether the write cache holds unflushed writes", zap.Error(err))
	}
}
