package features

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

var (
	loginNames    = []string{"iqn.2026-11.test:a", "iqn.2026-11.test:b"}
	loginNetworks = []string{"127.1.0.0/16", "127.2.0.0/16"}
	loginAccounts = []string{"ann", "bob"}
)

func secretOf(account string) string { return account + "-0123456789" }

// loginHost is an initiator that stays logged in whenever it may.
type loginHost struct {
	name, account string
	network       byte // the second byte of its addresses
	session       *initiator.Session
}

func (h *loginHost) String() string {
	return fmt.Sprintf("%s from 127.%d as %q", h.name, h.network, h.account)
}

// loginWorld is a target, and an initiator for each kind of name, address and account.
type loginWorld struct {
	t        *testing.T
	node     *cluster.Node
	admin    cluster.Caller
	iqn      string
	hosts    []*loginHost
	attempts int
}

func newLoginWorld(t *testing.T) *loginWorld {
	n := inprocess.New(t, 1, cluster.Profile("fast")).Up().Leader()
	w := &loginWorld{t: t, node: n, admin: cluster.NewCaller(t, n.API()), iqn: "iqn.2026-11.test:disks"}
	w.admin.OK("POST", api.PathTargets, api.TargetCreate{Name: w.iqn}, nil)
	for _, account := range loginAccounts {
		w.admin.OK("POST", api.PathAccounts, api.AccountCreate{Name: account, Secret: secretOf(account)}, nil)
	}
	for _, name := range append([]string{"iqn.2026-11.test:unlisted"}, loginNames...) {
		for network := range byte(3) { // the third one is never listed
			for _, account := range append([]string{""}, loginAccounts...) {
				w.hosts = append(w.hosts, &loginHost{name: name, account: account, network: network + 1})
			}
		}
	}
	t.Cleanup(func() { w.logOut(func() bool { return true }) })
	return w
}

// logOut closes the sessions for which chosen returns true.
func (w *loginWorld) logOut(chosen func() bool) {
	for _, h := range w.hosts {
		if h.session != nil && chosen() {
			_ = h.session.Logout(context.Background()) // the target may have closed the session
			_ = h.session.Close()
			h.session = nil
		}
	}
}

// logIn returns a new session of the i-th host, or nil if the target refuses the login.
func (w *loginWorld) logIn(i int, path uint16) *initiator.Session {
	// Each attempt has its own address, because the target delays and blocks repeated failures.
	h := w.hosts[i]
	w.attempts++
	from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, h.network, byte(w.attempts/250), byte(1+w.attempts%250))}}
	cfg := initiator.Config{InitiatorName: h.name, Host: h.String(), Path: path, Dial: from.DialContext}
	if h.account != "" {
		cfg.CHAP = &iscsi.CHAPCredentials{User: h.account, Secret: []byte(secretOf(h.account))}
	}
	s, err := initiator.Login(w.t.Context(), w.node.IP+":3260", w.iqn, cfg)
	if refusal, ok := errors.AsType[*iscsi.LoginError](err); err != nil &&
		(!ok || refusal.Status != iscsi.StatusForbidden && refusal.Status != iscsi.StatusAuthFailure) {
		w.t.Fatalf("%v: %v", h, err)
	}
	return s
}

// admitted tries a login of every host, and returns the hosts that have succeeded. A host without a
// session keeps the new one.
func (w *loginWorld) admitted() (hosts []string) {
	for i, h := range w.hosts {
		if h.session == nil {
			if h.session = w.logIn(i, 0); h.session != nil {
				hosts = append(hosts, h.String())
			}
		} else if s := w.logIn(i, 1); s != nil {
			hosts = append(hosts, h.String())
			_ = s.Logout(w.t.Context()) // only the login matters
			_ = s.Close()
		}
	}
	return hosts
}

// lost returns the hosts whose sessions the target has closed.
func (w *loginWorld) lost() (hosts []*loginHost) {
	for _, h := range w.hosts {
		if h.session != nil && h.session.Ping(w.t.Context(), nil) != nil {
			_ = h.session.Close()
			hosts, h.session = append(hosts, h), nil
		}
	}
	return hosts
}

// loginChange is a request, and what it may do.
type loginChange struct {
	path string
	body any
	// mayAdmit and mayClose are set if admitting hosts or closing sessions is the purpose of the request.
	mayAdmit, mayClose bool
	// overrides is set if the request may do the opposite too, with a warning.
	overrides bool
}

// randomChange returns a change that fits the target's present state.
func (w *loginWorld) randomChange(r *rand.Rand) loginChange {
	var t api.Target
	w.admin.OK("GET", api.PathTargets+"/"+w.iqn, nil, &t)
	pick := func(list []string) string { return list[r.IntN(len(list))] }
	override, q := r.IntN(4) == 0, api.ACLChange{Target: w.iqn}
	name, network, account := pick(loginNames), pick(loginNetworks), pick(loginAccounts)
	var entry api.ACL
	var present bool
	switch kind := r.IntN(12); {
	case kind == 0 || t.ACL.Open && kind < 3:
		q.Open = new(!t.ACL.Open)
		return loginChange{path: api.PathACLs, body: q, mayAdmit: !t.ACL.Open, mayClose: t.ACL.Open}
	case kind < 3 && slices.Contains(t.Incoming, account):
		return loginChange{path: api.PathBindings, body: api.AccountBind{Account: account, Target: w.iqn, Remove: true},
			mayClose: true, overrides: true}
	case kind < 3:
		return loginChange{path: api.PathBindings, body: api.AccountBind{Account: account, Target: w.iqn, Force: override},
			mayAdmit: true, overrides: override}
	case kind < 5 && len(t.Incoming) > 0:
		entry = api.ACL{Initiators: []string{name}, Accounts: map[string]string{name: pick(t.Incoming)}}
	case kind < 8:
		entry, present = api.ACL{Initiators: []string{name}}, slices.Contains(t.ACL.Initiators, name)
	default:
		entry, present = api.ACL{Addresses: []string{network}}, slices.Contains(t.ACL.Addresses, network)
	}
	if present {
		q.Remove, q.Widen = entry, override
	} else {
		q.Add, q.Force = entry, override
	}
	return loginChange{path: api.PathACLs, body: q, mayAdmit: !present, mayClose: present, overrides: override}
}

// TestNoChangeOfAccessDoesTheOpposite applies random changes to the names, addresses and accounts of a
// target, and tries real logins after each one.
func TestNoChangeOfAccessDoesTheOpposite(t *testing.T) {
	t.Parallel()
	w := newLoginWorld(t)
	r := rand.New(rand.NewPCG(uint64(testproc.Seed(t, 1)), 0))
	seen, before := map[string]int{}, w.admitted()
	for range testproc.Rounds(t, testproc.Count(t, 60)) {
		if r.IntN(3) == 0 { // so that unforced additions also succeed
			keep := r.IntN(2) == 0
			w.logOut(func() bool { return !keep || r.IntN(8) > 0 })
		}
		c := w.randomChange(r)
		var answer api.Target // an account has the same field for its warning
		err := w.admin.Try("POST", c.path, c.body, &answer)
		if err != nil && api.AsError(err).Code != api.CodeRefused {
			t.Fatalf("%s: %v", cluster.JSON(c.body), err)
		}
		lost, after := w.lost(), w.admitted()
		gained := slices.DeleteFunc(slices.Clone(after), func(h string) bool { return slices.Contains(before, h) })
		opposite := len(gained) > 0 && !c.mayAdmit || len(lost) > 0 && !c.mayClose
		t.Logf("%s: %v %s", cluster.JSON(c.body), err, answer.Warning)
		switch {
		case err != nil && (len(lost) > 0 || !slices.Equal(before, after)):
			t.Fatalf("the refused change has closed %v, and admits %q instead of %q", lost, after, before)
		case opposite && (!c.overrides || answer.Warning == ""):
			t.Fatalf("the change has admitted %q and closed %v", gained, lost)
		case answer.IQN != "" && strings.HasPrefix(answer.Access, "no initiator") != (len(after) == 0):
			t.Fatalf("the target admits %q, but says: %s", after, answer.Access)
		case opposite && !c.mayClose && !strings.Contains(answer.Warning, lost[0].name):
			t.Fatalf("the warning does not name %v", lost[0])
		case err != nil && c.mayAdmit:
			seen["refused addition"]++
		case opposite:
			seen["override"]++
		case answer.ACL.Closed:
			seen["closed ACL"]++
		}
		before = after
	}
	t.Log(seen)
}

// TestTheFirstAndTheLastEntry goes through the cases that the generated test reaches only by chance.
func TestTheFirstAndTheLastEntry(t *testing.T) {
	t.Parallel()
	w := newLoginWorld(t)
	const tgtadm = "compat tgtadm --mode target --tid 1 --op "
	a := loginNames[0]
	for _, step := range []struct {
		command  string
		refused  bool
		says     string
		admitted int // of 3 names, 3 networks and 3 accounts
	}{
		{"acl add T 127.1.0.0/16", false, "any initiator may log in from 127.1.0.0/16", 9},
		{"acl add T " + a, true, "iqn.2026-11.test:unlisted at 127.1.", 9},
		{"acl add T " + a + " --force", false, "warning:", 3},
		{"acl remove T " + a, false, "closed the sessions of " + a, 0},
		{"acl add T 127.2.0.0/16", false, "warning:", 0},
		{"acl add T " + a, false, "only " + a, 6},
		{tgtadm + "unbind -Q " + a, false, "warning:", 18},
		{tgtadm + "bind -Q " + a, false, "warning:", 6},
		{"account bind ann T", true, a, 6},
		{"account bind ann T --force", false, "warning:", 2},
		{"account bind bob T", false, "bob", 4},
		{"acl add T " + a + " --account ann", true, a, 4},
		{"acl add T " + a + " --account ann --force", false, "warning:", 2},
		{"acl open T", false, "any initiator", 15},
		{"acl remove T " + a, true, "--widen", 15},
		{"acl remove T " + a + " --widen", false, "warning:", 18},
		{"account unbind bob T", false, "bob", 9},
		{"account unbind ann T", false, "without CHAP", 27},
	} {
		out, err := w.node.Command(t.Context(), "clusteradm "+strings.Replace(step.command, " T", " "+w.iqn, 1))
		w.lost()
		if hosts := w.admitted(); (err != nil) != step.refused || !strings.Contains(out, step.says) || len(hosts) != step.admitted {
			t.Fatalf("%+v: the target admits %q after %v:\n%s", step, hosts, err, out)
		}
	}
}
