package storage

import (
	"testing"
	"time"

	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestOnlyALastingPrimaryEndsAWriteLoss(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		epoch         uint64
		after         time.Duration
		serving, ends bool
	}{
		"a new primary":     {epoch: 7, after: lossRetention - time.Second, serving: true},
		"a lasting primary": {epoch: 7, after: lossRetention, serving: true, ends: true},
		"a former primary":  {epoch: 7, after: lossRetention},
		"a later loss":      {epoch: 9, after: lossRetention, serving: true},
	} {
		var l writeLoss
		l.beginTerm(&fsmstorage.WriteLoss{Epoch: 7}, false)
		rec := &fsmstorage.Volume{WriteLoss: &fsmstorage.WriteLoss{Epoch: c.epoch}}
		q, due := l.request(rec, c.serving, l.began.Add(c.after))
		if due != c.ends || q.End != c.ends {
			t.Errorf("%s: got %+v, %v", name, q, due)
		}
		l.accepted.Store(&q)
		if _, due = l.request(rec, c.serving, l.began.Add(c.after)); due {
			t.Errorf("%s: an accepted request is repeated", name)
		}
	}
}
