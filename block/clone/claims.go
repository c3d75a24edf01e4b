package clone

import (
	"sync"

	"github.com/blockhouse-san/blockhouse/block"
)

// span is the range of bytes [off, end).
type span struct{ off, end int64 }

func spanOf(e block.Extent) span { return span{e.Off, e.Off + e.Len} }

func (s span) size() int64 { return s.end - s.off }

// within returns the intersection of two spans. Its size is not positive if they are disjoint.
func (s span) within(o span) span { return span{max(s.off, o.off), min(s.end, o.end)} }

// claims is a range lock. Only the holder of a claim writes to chunks that are not in the map yet.
type claims struct {
	mu   sync.Mutex
	held map[span]chan struct{} // each channel is closed on release
}

// claim waits until no other claim overlaps s, which must not be empty.
func (c *claims) claim(s span) {
	for released := c.try(s); released != nil; released = c.try(s) {
		<-released
	}
}

// try claims s and returns nil, or returns the channel of an overlapping claim.
func (c *claims) try(s span) <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	for other, released := range c.held {
		if other.within(s).size() > 0 {
			return released
		}
	}
	if c.held == nil {
		c.held = map[span]chan struct{}{}
	}
	c.held[s] = make(chan struct{})
	return nil
}

func (c *claims) release(s span) {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.held[s])
	delete(c.held, s)
}
