package users

import (
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/retry"
)

// The limits on guessing passwords and one-time codes, at one node.
const (
	freeFailures  = 5           // failures before attempts are delayed
	failureMemory = time.Minute // the count starts again after this long without a failure
	longestDelay  = 8 * time.Second
	longestQueue  = 20 * time.Second // an attempt that would wait longer is refused
)

// throttle delays the login attempts of an address and for a user name after repeated failures. It
// never locks a user out: an address without failures does not queue behind other addresses. The
// zero value is ready.
type throttle struct {
	mu      sync.Mutex
	records map[string]*failures
	swept   env.Boot
}

type failures struct {
	count int      // includes the attempts that are in progress
	last  env.Boot // time of the last failure
	next  env.Boot // time of the last attempt that is scheduled
}

// slot returns the earliest time for a further attempt.
func (f *failures) slot(now env.Boot) env.Boot {
	if f.count < freeFailures {
		return now
	}
	return max(now, f.next).Add(retry.Delay(time.Second, longestDelay, f.count-freeFailures))
}

func (f *failures) forgotten(now env.Boot) bool { return now.Sub(max(f.last, f.next)) > failureMemory }

// attempt is a login attempt that counts as a failure until it is known to have succeeded.
type attempt struct {
	t       *throttle
	records [2]*failures
	wait    time.Duration // how long the attempt must wait before it is verified
}

// begin schedules an attempt. It returns false if too many attempts are already waiting.
func (t *throttle) begin(now env.Boot, address, name string) (attempt, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Sub(t.swept) > failureMemory {
		t.swept = now
		maps.DeleteFunc(t.records, func(_ string, f *failures) bool { return f.forgotten(now) })
	}
	byAddress, byName := t.record(now, "address "+network(address)), t.record(now, "name "+name)
	at, nameAt := byAddress.slot(now), byName.slot(now)
	suspect := byAddress.count > 0
	if !suspect {
		nameAt = min(nameAt, now.Add(time.Second))
	}
	if at = max(at, nameAt); at.Sub(now) > longestQueue {
		return attempt{}, false
	}
	if at > now {
		byAddress.next = at
		if suspect {
			byName.next = at
		}
	}
	byAddress.count++
	byName.count++
	return attempt{t, [2]*failures{byAddress, byName}, at.Sub(now)}, true
}

func (t *throttle) record(now env.Boot, key string) *failures {
	f := t.records[key]
	if f == nil || f.forgotten(now) {
		if t.records == nil {
			t.records = map[string]*failures{}
		}
		f = &failures{last: now}
		t.records[key] = f
	}
	return f
}

// end records the result of the attempt.
func (a attempt) end(now env.Boot, failed bool) {
	a.t.mu.Lock()
	defer a.t.mu.Unlock()
	for _, f := range a.records {
		if failed {
			f.last = now
		} else {
			f.count--
			if f.next <= now {
				f.next = 0 // a success must not keep earlier failures from being forgotten
			}
		}
	}
}

// network returns the part of an address that one client cannot vary: all of an IPv4 address, and
// the first 64 bits of an IPv6 address.
func network(address string) string {
	ip, err := netip.ParseAddr(address)
	if err != nil || ip.Unmap().Is4() {
		return address
	}
	return netip.PrefixFrom(ip, 64).Masked().String()
}
