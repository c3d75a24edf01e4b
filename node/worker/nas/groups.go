package nas

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// groupLifetime is how long the kernel may cache the groups of a user. Each change flushes the cache.
const groupLifetime = 30 * time.Minute

// maxUnknownCallers limits groupResponder.unknown.
const maxUnknownCallers = 1000

// groupResponder tells nfsd the supplementary groups of each caller, which replace those that the
// client has sent. mountd could do that too, but gives no group to a user without an account.
type groupResponder struct {
	mu      sync.Mutex // a reply from the old groups must not follow the flush
	known   map[uint32][]uint32
	others  []uint32
	unknown map[uint32]bool // the callers that had no account
	started bool
}

// set puts the groups of a catalog into effect.
func (r *groupResponder) set(c *nasconf.Catalog) error {
	known, others := c.NFSGroups()
	r.mu.Lock()
	defer r.mu.Unlock()
	changed := !reflect.DeepEqual(known, r.known) || !slices.Equal(others, r.others)
	r.known, r.others = known, others
	maps.DeleteFunc(r.unknown, func(uid uint32, _ bool) bool { return known[uid] != nil })
	if !r.started || !changed {
		return nil
	}
	return flush(groupCache)
}

// start opens the kernel's channel, once. Without a reader, nfsd would use the client's groups.
func (r *groupResponder) start(ctx context.Context, background *sync.WaitGroup) error {
	if r.started {
		return nil
	}
	channel, err := unix.Open(cacheDir+groupCache+"/channel", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open the kernel's channel for the groups of NFS users: %w", err)
	}
	r.started = true
	background.Go(func() {
		for ctx.Err() == nil {
			if err := r.answer(channel); err != nil && !errors.Is(err, unix.EINTR) {
				fmt.Fprintln(os.Stderr, "look up the groups of an NFS user:", err)
				sleep(ctx, pollInterval)
			}
		}
		_ = unix.Close(channel) // the server is exiting
	})
	return nil
}

// answer waits briefly for a request, and answers it.
func (r *groupResponder) answer(channel int) error {
	if ready, err := unix.Poll([]unix.PollFd{{Fd: int32(channel), Events: unix.POLLIN}}, 100); ready <= 0 {
		return err
	}
	request := make([]byte, 64)
	n, err := unix.Read(channel, request)
	if n <= 0 {
		return err
	}
	uid, err := strconv.ParseUint(strings.TrimSpace(string(request[:n])), 10, 32)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	gids := r.groupsOf(uint32(uid))
	reply := fmt.Appendf(nil, "%d %d %d", uid, time.Now().Add(groupLifetime).Unix(), len(gids))
	for _, gid := range gids {
		reply = fmt.Appendf(reply, " %d", gid)
	}
	_, err = unix.Write(channel, append(reply, '\n'))
	return err
}

// groupsOf returns the groups of a caller, and remembers a caller without an account. It needs r.mu.
func (r *groupResponder) groupsOf(uid uint32) []uint32 {
	if gids, ok := r.known[uid]; ok {
		return gids
	}
	if r.unknown == nil {
		r.unknown = map[uint32]bool{}
	}
	if len(r.unknown) < maxUnknownCallers {
		r.unknown[uid] = true
	}
	return r.others
}

// unknownCallers returns the user IDs that have used NFS since the server's start, and have no account.
func (r *groupResponder) unknownCallers() []uint32 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(maps.Keys(r.unknown))
}
