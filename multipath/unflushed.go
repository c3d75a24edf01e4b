package multipath

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
)

// unflushed records the acknowledged writes that no flush has covered. Device.mu guards it.
type unflushed struct {
	writes map[*pathSession]acknowledged
	// restarted is the session that served a command after its path received the most recent 29/00
	// (power on), and restartedAt is when that unit attention arrived. Only sessions that serve
	// commands count, because a standby port that restarts loses no writes.
	restarted   *pathSession
	restartedAt time.Time
}

// acknowledged holds the times at which a session's first and last unflushed writes were
// acknowledged.
type acknowledged struct{ first, last time.Time }

// served records a command that l completed. volatile is set for a write that needs a flush.
func (u *unflushed) served(l *pathSession, sent, done time.Time, volatile bool) {
	if sent.After(l.alive) {
		l.alive = sent
	}
	if l.p.powerOn.After(u.restartedAt) {
		u.restarted, u.restartedAt = l, l.p.powerOn
	}
	if !volatile {
		return
	}
	if u.writes == nil {
		u.writes = map[*pathSession]acknowledged{}
	}
	a, known := u.writes[l]
	a.last = done
	if !known {
		a.first = done
	}
	u.writes[l] = a
}

var errPowerLost = fmt.Errorf("multipath: %w: the target lost power before it had flushed acknowledged writes",
	block.ErrFlushFailed)

// flushed is called after a flush that began at the given time has succeeded. It returns an error
// if the target had lost unflushed writes before.
func (d *Device) flushed(ctx context.Context, began time.Time) error {
	d.mu.Lock()
	restarted, at := d.mu.restarted, d.mu.restartedAt
	var doubtful []*pathSession
	for l, a := range d.mu.writes {
		// Most targets also report 29/00 on a first login. The session that did the writes shows
		// whether the target really restarted, because it would not have survived a restart.
		if a.first.Before(at) && (l == restarted || l.alive.Before(at)) {
			doubtful = append(doubtful, l)
		}
	}
	d.mu.Unlock()
	for _, l := range doubtful {
		if l == restarted {
			return errPowerLost
		}
		if _, err := l.dev.Inquiry(ctx); err != nil {
			return cmp.Or(context.Cause(ctx), errPowerLost)
		}
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	for l, a := range d.mu.writes {
		if a.last.Before(began) {
			delete(d.mu.writes, l)
		} else if a.first.Before(began) {
			d.mu.writes[l] = acknowledged{began, a.last}
		}
	}
	return nil
}
