package nas

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// returnTime is how long a client whose connection the server has lost still counts as connected.
const returnTime = time.Hour

// smbClients has the addresses of the SMB clients that may have files open.
type smbClients struct {
	mu sync.Mutex
	// absentSince is the zero time for a connected client.
	absentSince map[netip.Addr]time.Time
}

// expect adds the clients of an earlier smbd, which reopen their files when they return.
func (c *smbClients) expect(clients []netip.Addr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.absentSince == nil {
		c.absentSince = map[netip.Addr]time.Time{}
	}
	for _, a := range clients {
		c.absentSince[a] = time.Now()
	}
}

// update sets the connected clients. A client that has disconnected from a running smbd has closed its
// files.
func (c *smbClients) update(connected []netip.Addr, smbdRuns bool, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	next := map[netip.Addr]time.Time{}
	for a, since := range c.absentSince {
		if since.IsZero() && !smbdRuns {
			next[a] = now
		} else if !since.IsZero() && now.Sub(since) < returnTime {
			next[a] = since
		}
	}
	for _, a := range connected {
		next[a] = time.Time{}
	}
	c.absentSince = next
}

func (c *smbClients) list() []netip.Addr {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.SortedFunc(maps.Keys(c.absentSince), netip.Addr.Compare)
}
