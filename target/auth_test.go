package target

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// loginWith runs the initiator login state machine of package iscsi against the server.
func (c *client) loginWith(cfg iscsi.InitiatorLoginConfig) error {
	c.t.Helper()
	cfg.ITT, cfg.CmdSN, cfg.Rand = 1, c.cmdSN, rand.Reader
	if cfg.InitiatorName == "" {
		cfg.InitiatorName = "iqn.2026-01.net.host:a"
	}
	if cfg.TargetName == "" && !cfg.Discovery {
		cfg.TargetName = testIQN
	}
	if cfg.Want.MaxRecv == 0 {
		cfg.Want = iscsi.DefaultWant()
	}
	m := iscsi.NewInitiatorLogin(cfg)
	req, data := m.Start()
	for {
		c.send(&req, data)
		b, d, err := c.recv()
		if err != nil {
			return err
		}
		var r iscsi.LoginResponse
		if err := r.Decode(b); err != nil {
			return err
		}
		var done bool
		if req, data, done, err = m.Step(&r, d); err != nil {
			return err
		}
		if done {
			c.p, c.expSN = m.Params(), m.ExpStatSN()
			return nil
		}
	}
}

func loginStatus(err error) iscsi.LoginStatus {
	var le *iscsi.LoginError
	if errors.As(err, &le) {
		return le.Status
	}
	return 0xFFFF
}

func TestCHAP(t *testing.T) {
	t.Parallel()
	b := newBench(t, Options{}, lunOf(t, 0))
	b.conf.Targets[0].Auth = Auth{Accounts: []Account{{"alice", Secret("alice's secret 1")}},
		Out: Account{"target", Secret("the target's own")}}
	b.conf.Discovery = Auth{Accounts: []Account{{"disco", Secret("discovery secret")}}}
	b.apply()
	good := iscsi.CHAPCredentials{User: "alice", Secret: []byte("alice's secret 1")}
	for _, alg := range iscsi.CHAPAlgorithms {
		for _, mutual := range []bool{false, true} {
			cr := good
			cr.Algorithms = []iscsi.CHAPAlgorithm{alg}
			if mutual {
				cr.PeerUser, cr.PeerSecret = "target", []byte("the target's own")
			}
			c := dial(t, b.addr())
			if err := c.loginWith(iscsi.InitiatorLoginConfig{CHAP: &cr}); err != nil {
				t.Fatalf("%s, mutual %v: %v", alg, mutual, err)
			}
			c.clearUA(0)
			c.do(0, scsi.Read(0, 1), nil, 512).want(t, "read", scsi.StatusGood, 0, 0)
			if ss := b.srv.Sessions(); len(ss) != 1 || ss[0].User != "alice" {
				t.Errorf("%+v", ss)
			}
		}
	}
	bad := good
	bad.Secret = []byte("alice's secret 2")
	nobody := good
	nobody.User = "bob"
	reuse := good // an account meant for discovery
	reuse.User, reuse.Secret = "disco", []byte("discovery secret")
	liar := good // the initiator must reject a target that fails mutual CHAP
	liar.PeerUser, liar.PeerSecret = "target", []byte("something else!!")
	for name, x := range map[string]struct {
		cfg  iscsi.InitiatorLoginConfig
		want iscsi.LoginStatus
	}{
		"wrong secret":               {iscsi.InitiatorLoginConfig{CHAP: &bad}, iscsi.StatusAuthFailure},
		"unknown name":               {iscsi.InitiatorLoginConfig{CHAP: &nobody}, iscsi.StatusAuthFailure},
		"account of discovery":       {iscsi.InitiatorLoginConfig{CHAP: &reuse}, iscsi.StatusAuthFailure},
		"AuthMethod=None":            {iscsi.InitiatorLoginConfig{}, iscsi.StatusAuthFailure},
		"discovery without":          {iscsi.InitiatorLoginConfig{Discovery: true}, iscsi.StatusAuthFailure},
		"discovery by target's name": {iscsi.InitiatorLoginConfig{Discovery: true, CHAP: &good}, iscsi.StatusAuthFailure},
	} {
		if err := dial(t, b.addr()).loginWith(x.cfg); loginStatus(err) != x.want {
			t.Errorf("%s: %v", name, err)
		}
		b.srv.guard.succeeded(netip.MustParseAddr("127.0.0.1")) // not what this test is about
	}
	l := dial(t, b.addr())
	if err := l.loginWith(iscsi.InitiatorLoginConfig{CHAP: &liar}); err == nil {
		t.Error("a target with another secret was believed")
	}
	_ = l.nc.Close()
	if st := dial(t, b.addr()).tryLogin(loginOpt{}); st != iscsi.StatusAuthFailure {
		t.Errorf("login that begins in the operational stage: %s", st)
	}
	d := dial(t, b.addr())
	if err := d.loginWith(iscsi.InitiatorLoginConfig{Discovery: true, CHAP: &reuse}); err != nil {
		t.Error(err)
	}
	testwait.Until(t, "no challenge is outstanding", patience, func() bool { // none stays outstanding
		b.srv.guard.mu.Lock()
		defer b.srv.guard.mu.Unlock()
		return len(b.srv.guard.challenges) == 0
	})

	// Removing the account closes the session.
	c := dial(t, b.addr())
	if err := c.loginWith(iscsi.InitiatorLoginConfig{CHAP: &good}); err != nil {
		t.Fatal(err)
	}
	b.conf.Targets[0].Auth.Accounts = []Account{{"carol", Secret("carol's secret 1")}}
	b.apply()
	c.gone()
}

// TestReflection sends the challenge of one connection back on another as the initiator's own (RFC
// 7143 9.2.1).
func TestReflection(t *testing.T) {
	t.Parallel()
	b := newBench(t, Options{}, lunOf(t, 0))
	b.conf.Targets[0].Auth = Auth{Accounts: []Account{{"alice", Secret("alice's secret 1")}},
		Out: Account{"target", Secret("the target's own")}}
	b.apply()
	challenge := func(c *client) map[string]string {
		t.Helper()
		step := func(text string) map[string]string {
			c.send(&iscsi.LoginRequest{CSG: iscsi.StageSecurity, ITT: 1, CmdSN: c.cmdSN}, []byte(text))
			var r iscsi.LoginResponse
			ps, err := iscsi.ParseText(c.must(&r))
			if err != nil || r.Status != 0 {
				t.Fatal(r.Status, err)
			}
			m := map[string]string{}
			for _, p := range ps {
				m[p.Key] = p.Value
			}
			return m
		}
		step("InitiatorName=iqn.2026-01.net.host:a\x00TargetName=" + testIQN + "\x00AuthMethod=CHAP\x00")
		return step("CHAP_A=7\x00")
	}
	one, two := dial(t, b.addr()), dial(t, b.addr())
	first, second := challenge(one), challenge(two)
	if first["CHAP_C"] == second["CHAP_C"] {
		t.Fatal("two connections got the same challenge")
	}
	id, _ := iscsi.ParseNumber(second["CHAP_I"], 0, 255)
	ch, err := iscsi.ParseBinary(second["CHAP_C"])
	if err != nil {
		t.Fatal(err)
	}
	resp := iscsi.CHAPResponse(iscsi.CHAPSHA256, uint8(id), []byte("alice's secret 1"), ch)
	two.send(&iscsi.LoginRequest{CSG: iscsi.StageSecurity, ITT: 1, CmdSN: two.cmdSN}, []byte(fmt.Sprintf(
		"CHAP_N=alice\x00CHAP_R=%s\x00CHAP_I=%s\x00CHAP_C=%s\x00", iscsi.FormatBinary(resp), first["CHAP_I"], first["CHAP_C"])))
	var r iscsi.LoginResponse
	if d := two.must(&r); r.Status != iscsi.StatusAuthFailure || strings.Contains(string(d), "CHAP_R") {
		t.Errorf("%s %q", r.Status, d)
	}
}

// TestLockOut checks that failed guesses are delayed and then locked out for a while, per address.
func TestLockOut(t *testing.T) {
	g := newLoginThrottle()
	a, other := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")
	now := time.Unix(1000, 0)
	var last time.Duration
	for i := range authLimit {
		if g.locked(a, 0, now) {
			t.Fatalf("locked after %d failures", i)
		}
		d := g.failed(a, 0, now)
		if d < last || d > authMaxDelay {
			t.Errorf("failure %d: %s after %s", i, d, last)
		}
		last = d
	}
	if !g.locked(a, 0, now) || g.locked(other, 0, now) {
		t.Error("lock-out")
	}
	if g.locked(a, 0, now.Add(authLockedFor)) {
		t.Error("locked indefinitely")
	}
	g.succeeded(a)
	if g.failed(a, 0, now) != authDelay {
		t.Error("a success does not clear the count")
	}
	six := func(last uint16) netip.Addr {
		return netip.AddrFrom16([16]byte{0x20, 0x01, 0xd, 0xb8, 7: 1, 14: byte(last >> 8), 15: byte(last)})
	}
	for i := range uint16(authLimit) { // an IPv6 host has 2^64 addresses
		g.failed(six(i), 0, now)
	}
	if !g.locked(six(1000), 0, now) || g.locked(netip.MustParseAddr("2001:db8:0:2::1"), 0, now) {
		t.Error("the lock-out does not count an IPv6 host by its /64")
	}
	for i := range 2 * authMaxAddrs { // the table stays bounded
		g.failed(netip.AddrFrom4([4]byte{10, 1, byte(i >> 8), byte(i)}), 0, now)
	}
	if len(g.addrs) > authMaxAddrs {
		t.Errorf("%d addresses are kept", len(g.addrs))
	}
}

// TestSecretsAreHidden checks that secrets are redacted wherever a configuration may be printed.
func TestSecretsAreHidden(t *testing.T) {
	a := Account{"alice", Secret("hush")}
	j, err := json.Marshal(a)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range []string{fmt.Sprint(a), fmt.Sprintf("%+v", a), fmt.Sprintf("%#v", a), a.Secret.String(),
		fmt.Sprintf("%x", a.Secret), string(j)} {
		if strings.Contains(s, "hush") || strings.Contains(s, "68757368") {
			t.Errorf("the secret shows: %s", s)
		}
	}
}

func TestAuthValidate(t *testing.T) {
	t.Parallel()
	for _, a := range []Auth{
		{Accounts: []Account{{"", Secret("x")}}},
		{Accounts: []Account{{"a", nil}}},
		{Accounts: []Account{{"a", Secret("x")}, {"a", Secret("y")}}},
		{Accounts: []Account{{"a", Secret("x")}}, Out: Account{"o", Secret("x")}},
		{Out: Account{"o", Secret("x")}},
		{Accounts: []Account{{"a", Secret("x")}}, Out: Account{"o", nil}},
	} {
		c := Config{Discovery: a}
		if err := c.Validate(); err == nil {
			t.Errorf("accepted: %v", a)
		} else if strings.Contains(err.Error(), "secret x") {
			t.Error(err)
		}
	}
}

// An initiator with its own account can use neither another account nor a revoked secret, and
// sessions opened with a revoked secret are closed.
func TestOwnSecret(t *testing.T) {
	t.Parallel()
	b := newBench(t, Options{}, lunOf(t, 0))
	alice := Account{"alice", Secret("alice's secret 1")}
	b.conf.Targets[0].Auth = Auth{Accounts: []Account{alice}}
	b.apply()
	const host = "iqn.2026-01.net.host:a"
	login := func(a Account, name string) (*client, iscsi.LoginStatus) {
		t.Helper()
		b.srv.guard.succeeded(netip.MustParseAddr("127.0.0.1"))
		c := dial(t, b.addr())
		cfg := iscsi.InitiatorLoginConfig{InitiatorName: name}
		if a.Name != "" {
			cfg.CHAP = &iscsi.CHAPCredentials{User: a.Name, Secret: a.Secret}
		}
		if err := c.loginWith(cfg); err != nil {
			return nil, loginStatus(err)
		}
		return c, iscsi.StatusSuccess
	}
	before, _ := login(alice, host)
	one, two := Account{host, Secret("of incarnation 1")}, Account{host, Secret("of incarnation 2")}
	b.conf.Own = map[string]Account{"IQN.2026-01.net.host:A": one} // names are case-insensitive
	b.apply()
	before.clearUA(0) // the earlier session is unaffected
	for what, x := range map[string]struct {
		a    Account
		name string
		want iscsi.LoginStatus
	}{
		"the target's account": {alice, host, iscsi.StatusAuthFailure},
		"none":                 {Account{}, host, iscsi.StatusAuthFailure}, "the next one": {two, host, iscsi.StatusAuthFailure},
		"another host with it": {one, "iqn.2026-01.net.host:b", iscsi.StatusAuthFailure},
		"another host":         {alice, "iqn.2026-01.net.host:b", iscsi.StatusSuccess},
	} {
		if _, st := login(x.a, x.name); st != x.want {
			t.Errorf("%s: %s", what, st)
		}
	}
	c, st := login(one, host)
	if st != iscsi.StatusSuccess {
		t.Fatal(st)
	}
	before.gone() // reinstated
	c.clearUA(0)
	b.apply()
	c.do(0, scsi.Read(0, 1), nil, 512).want(t, "read after an unrelated change", scsi.StatusGood, 0, 0)

	b.conf.Own = map[string]Account{host: two}
	b.apply()
	c.gone()
	if _, st := login(one, host); st != iscsi.StatusAuthFailure {
		t.Errorf("the old secret: %s", st)
	}
	if _, st := login(two, host); st != iscsi.StatusSuccess {
		t.Errorf("the new secret: %s", st)
	}
	b.conf.Own = map[string]Account{host: {}}
	if b.srv.Apply(b.conf) == nil {
		t.Error("an account without a secret")
	}
}

func TestLockOutSparesOtherGuestsOfTheAddress(t *testing.T) {
	t.Parallel()
	const outdated = "iqn.2026-01.net.host:outdated"
	b := newBench(t, Options{}, lunOf(t, 0))
	from, at := netip.MustParseAddr("127.0.0.1"), time.Now().Add(time.Hour) // the lockout outlasts the test
	expect := func(name string, want iscsi.LoginStatus) {
		t.Helper()
		if got := dial(t, b.addr()).tryLogin(loginOpt{name: name}); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
	for range authLimit {
		b.srv.guard.failed(from, loginKeyOf(outdated, testIQN), at)
	}
	expect(outdated, iscsi.StatusServiceUnavailable)
	expect("iqn.2026-01.net.host:other", iscsi.StatusSuccess)
	for login := range loginKey(authMaxLogins) {
		b.srv.guard.failed(from, login, at)
	}
	expect("iqn.2026-01.net.host:new", iscsi.StatusServiceUnavailable)
}
