package core

import (
	"testing"
	"time"
)

// handoverRig runs a pair whose record prefers b. While refuses is set, the requests of b are not committed.
type handoverRig struct {
	*pair
	record   Config
	refuses  bool
	attempts int
}

func (h *handoverRig) prefer(node string) {
	h.record.Epoch, h.record.Preferred = h.record.Epoch+1, node
}

func (h *handoverRig) pass(d time.Duration) {
	for end := h.now.Add(d); h.now < end; {
		h.now = h.now.Add(10 * time.Millisecond)
		for i, m := range h.m {
			m.Configure(h.record, h.now)
			m.Tick(h.now)
			r := m.Ready()
			for k := range r.Sends {
				if r.Sends[k].Msg.Type == MsgRelease {
					h.attempts++
				}
				h.m[1-i].Receive(m.opts.Node, &r.Sends[k].Msg, h.now)
			}
			for _, x := range r.Actions {
				m.Done(x.ID, Result{}, h.now)
			}
			for _, cas := range r.CAS {
				outcome := Refused
				if cas.Epoch == h.record.Epoch && (i == 0 || !h.refuses) {
					h.record, outcome = cas.Config, Committed
				}
				m.Answered(cas.Request, outcome, h.now)
			}
		}
	}
}

// newFailedHandover returns a pair in which a serves again after a handover that b has not completed in time.
func newFailedHandover(t *testing.T) *handoverRig {
	t.Helper()
	h := &handoverRig{pair: newPair(t), refuses: true}
	h.record = h.m[0].record.Clone()
	h.prefer("b")
	h.pass(h.m[0].ttl * 5 / 2)
	if role := h.m[0].State().Role; role != Serving || h.attempts != 1 {
		t.Fatalf("a is %s after %d attempts", role, h.attempts)
	}
	return h
}

func TestHandoverIsRepeatedSoonAfterAStall(t *testing.T) {
	h := newFailedHandover(t)
	h.refuses = false
	h.pass(h.m[0].ttl)
	if r := h.m[1].State(); r.Role != Serving {
		t.Errorf("b is %s: %s", r.Role, r.Why)
	}
}

func TestDeclinedHandoverWaitsUnlessItIsRequestedAgain(t *testing.T) {
	h := newFailedHandover(t)
	h.pass(handoverRetry / 2)
	if h.attempts != 2 {
		t.Fatalf("a has made %d attempts, want 2", h.attempts)
	}
	h.refuses = false
	for _, node := range []string{"", "b"} {
		h.prefer(node)
		h.pass(time.Second)
	}
	if r := h.m[1].State(); r.Role != Serving {
		t.Errorf("b is %s: %s", r.Role, r.Why)
	}
}
