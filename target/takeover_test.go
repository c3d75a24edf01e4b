package target

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// bob and eve are two accounts of one target.
var (
	bob = Account{"bob", Secret("bob's secret 123")}
	eve = Account{"eve", Secret("eve's secret 123")}
)

// loginAs logs in by CHAP under the name of the test's first host.
func (b *bench) loginAs(a Account) (*client, error) {
	c := dial(b.t, b.addr())
	return c, c.loginWith(iscsi.InitiatorLoginConfig{CHAP: &iscsi.CHAPCredentials{User: a.Name, Secret: a.Secret}})
}

// alive answers pings until the connection ends.
func (c *client) alive() {
	for {
		h, _, err := c.recv()
		if err != nil {
			return
		}
		var p iscsi.NopIn
		if h.Opcode() == iscsi.OpNopIn && p.Decode(h) == nil && p.TTT != iscsi.ReservedTag {
			_ = c.trySend(&iscsi.NopOut{Immediate: true, ITT: iscsi.ReservedTag, TTT: p.TTT, CmdSN: c.cmdSN, ExpStatSN: c.expSN})
		}
	}
}

// Knowing a host's name and having another account on the target is not enough to take over its
// session and reservations.
func TestTakeoverByAnotherAccount(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	var told []Event
	b := newBench(t, Options{NopTimeout: time.Hour, OnEvent: func(e Event) {
		mu.Lock()
		defer mu.Unlock()
		told = append(told, e)
	}}, lunOf(t, 0))
	b.conf.Targets[0].Auth = Auth{Accounts: []Account{bob, eve}}
	b.apply()

	host, err := b.loginAs(bob)
	if err != nil {
		t.Fatal(err)
	}
	host.clearUA(0)
	go host.alive()
	if _, err := b.loginAs(eve); loginStatus(err) != iscsi.StatusForbidden {
		t.Errorf("eve under the name of bob's host: %v", err)
	}
	if ss := b.srv.Sessions(); len(ss) != 1 || ss[0].User != "bob" {
		t.Errorf("sessions after it: %+v", ss)
	}
	testwait.Until(t, "the refusal is reported", patience, func() bool { // the event names the refused login and the reason
		mu.Lock()
		defer mu.Unlock()
		e := told[len(told)-1]
		return e.Kind == EventRefused && strings.Contains(e.Cause, `"bob"`) && strings.Contains(e.Cause, `"eve"`)
	})

	// Only the next session has to run into the ping timeout.
	b.conf.Targets[0].NopTimeout = 300 * time.Millisecond
	b.apply()

	// The same account takes its session over, as after a lost cable.
	again, err := b.loginAs(bob)
	if err != nil {
		t.Fatal(err)
	}
	again.do(0, scsi.TestUnitReady(), nil, 0).want(t, "reinstated", scsi.StatusCheckCondition, scsi.UnitAttention,
		scsi.ASCNexusLoss)

	// A host whose account changed while it was down can log in, because its old session does not
	// respond.
	if _, err := b.loginAs(eve); err != nil {
		t.Errorf("in the place of a dead session: %v", err)
	}
	again.gone()
}

// An entry of the access list may bind a name to an account.
func TestNameBoundToAccount(t *testing.T) {
	t.Parallel()
	b := newBench(t, Options{}, lunOf(t, 0))
	tg := &b.conf.Targets[0]
	tg.Auth = Auth{Accounts: []Account{bob, eve}}
	b.apply()
	before, err := b.loginAs(eve)
	if err != nil {
		t.Fatal(err)
	}

	tg.ACL.Accounts = map[string]string{"IQN.2026-01.net.host:A": "bob"} // names are case-insensitive
	b.apply()
	before.gone() // it used an account not bound to its name
	if _, err := b.loginAs(eve); loginStatus(err) != iscsi.StatusAuthFailure {
		t.Errorf("another account of the target: %v", err)
	}
	c, err := b.loginAs(bob)
	if err != nil {
		t.Fatal(err)
	}
	c.clearUA(0)
	b.apply()
	c.do(0, scsi.Read(0, 1), nil, 512).want(t, "after an unrelated change", scsi.StatusGood, 0, 0)

	tg.Auth.Accounts = []Account{eve}
	b.apply()
	c.gone()
	for _, a := range []Account{bob, eve} { // fails closed
		if _, err := b.loginAs(a); loginStatus(err) != iscsi.StatusAuthFailure {
			t.Errorf("%s, when the target has no account bob: %v", a.Name, err)
		}
	}
}
