package machines_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

func digest(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }

var testPassword = access.Password{Scheme: "test", Salt: "00", Verifier: digest("key")}

func consoleOf(c *machines.Cluster) (s access.Console) {
	c.Read(func(v machines.View) { s = v.Access.Console() })
	return s
}

func openSession(c *machines.Cluster, token, user string, now time.Time) access.SessionOpen {
	return access.SessionOpen{ID: digest(token), Stamp: consoleOf(c).Logins[user].Stamp(), Session: access.Session{
		User: user, Family: digest(token), Created: now, Active: now, Expires: now.Add(time.Hour)}}
}

func addLink(token string, l access.Link, now time.Time) access.LinkAdd {
	l.Expires = now.Add(time.Hour)
	return access.LinkAdd{ID: digest(token), Link: l, Now: now}
}

// genConsole draws a command about the web console. It first creates a link and a login.
func genConsole(c *machines.Cluster, r *rand.Rand, now time.Time) fsm.Command {
	if format, _ := c.Formats(nil); format < access.Format {
		return settings.Activate{Format: access.Format}
	}
	s, open := consoleOf(c), openSession(c, fmt.Sprint(r.IntN(4)), "web", now)
	switch {
	case len(s.Logins) == 0 && len(s.Links) == 0:
		return addLink("link", access.Link{Role: access.RoleAdmin}, now)
	case len(s.Logins) == 0:
		return access.LinkUse{Link: digest("link"), Password: testPassword, Open: open}
	}
	existing := append(slices.Sorted(maps.Keys(s.Sessions)), open.ID)[0]
	all := []fsm.Command{open, access.SessionExtend{ID: existing, Active: now}, access.SessionClose{Family: existing},
		access.LoginSet{User: "web", Stamp: open.Stamp, TOTP: new(true), Delete: r.IntN(3) == 0}, access.ConsoleDisable{}}
	return all[r.IntN(len(all))]
}

func TestConsoleRules(t *testing.T) {
	t.Parallel()
	c, apply := accessCluster(t)
	now := epochStart
	expect := func(want error, cmd fsm.Command) {
		t.Helper()
		if err := apply(cmd); !errors.Is(err, want) {
			t.Fatalf("%T: got %v, want %v", cmd, err, want)
		}
	}
	use := func(link, token, user string, at time.Time) fsm.Command {
		return access.LinkUse{Link: digest(link), Password: testPassword, Open: openSession(c, token, user, at)}
	}

	// A link works once, before its expiry, and a repeated command is not a second use.
	expect(nil, addLink("first", access.Link{Role: access.RoleAdmin}, now))
	expect(fsm.ErrDenied, use("first", "a", "ann", now.Add(time.Hour)))
	expect(nil, use("first", "a", "ann", now))
	expect(nil, use("first", "a", "ann", now))
	expect(fsm.ErrDenied, use("first", "b", "bob", now))

	// A login that was verified before a change of the login is refused, and so is a used code.
	early := openSession(c, "b", "ann", now)
	expect(nil, access.LoginSet{User: "ann", Stamp: early.Stamp, TOTP: new(true), Step: 5})
	expect(fsm.ErrDenied, early)
	open := openSession(c, "b", "ann", now)
	open.Step = 5
	expect(fsm.ErrDenied, open)
	open.Step = 6
	expect(nil, open)
	expect(nil, access.SessionClose{User: "ann"})
	expect(fsm.ErrDenied, access.SessionOpen{ID: open.ID, Session: open.Session, Stamp: open.Stamp})

	// A user's sessions are limited, and the least recently active one is closed.
	for i := range access.MaxSessions + 1 {
		expect(nil, openSession(c, fmt.Sprint(i), "ann", now.Add(time.Duration(i)*time.Second)))
		expect(nil, access.SessionExtend{ID: digest("0"), Active: now.Add(time.Hour)})
	}
	if s := consoleOf(c).Sessions; len(s) != access.MaxSessions || s[digest("1")].User != "" {
		t.Errorf("there are %d sessions, and the second is %+v", len(s), s[digest("1")])
	}

	// The links of an administrator end with the role, and everything else with the user.
	expect(nil, addLink("spare", access.Link{Role: access.RoleAdmin, By: "ann"}, now))
	expect(nil, access.UserSet{Name: "ann", Role: access.RoleViewer})
	expect(fsm.ErrDenied, use("spare", "c", "eve", now))
	expect(nil, addLink("reset", access.Link{User: "ann"}, now))
	expect(nil, access.UserRemove{Name: "ann"})
	if s := consoleOf(c); len(s.Logins)+len(s.Sessions)+len(s.Links) != 0 {
		t.Errorf("the removed user leaves %+v", s)
	}

	for i := range access.MaxLinks {
		expect(nil, addLink(fmt.Sprint(i), access.Link{Role: access.RoleViewer}, now))
	}
	expect(fsm.ErrRefused, addLink("more", access.Link{Role: access.RoleViewer}, now))
	expect(nil, addLink("more", access.Link{Role: access.RoleViewer}, now.Add(time.Hour)))
}

func TestRollbackClosesSessionsAndLinks(t *testing.T) {
	t.Parallel()
	for _, saved := range []bool{false, true} {
		c, apply := accessCluster(t)
		if err := errors.Join(apply(addLink("first", access.Link{Role: access.RoleAdmin}, epochStart)),
			apply(access.LinkUse{Link: digest("first"), Password: testPassword, Open: openSession(c, "a", "ann", epochStart)}),
			apply(addLink("second", access.Link{Role: access.RoleAdmin}, epochStart)),
			c.RollBack(machines.Rollback{Now: epochStart, Saved: saved}, 0)); err != nil {
			t.Fatal(err)
		}
		if s := consoleOf(c); len(s.Sessions)+len(s.Links) != 0 || len(s.Logins) != 1 || !s.Enabled {
			t.Errorf("saved %t: the rollback leaves %+v", saved, s)
		}
	}
}

func TestViewerCannotDisplaceAuditEntries(t *testing.T) {
	t.Parallel()
	c, apply := accessCluster(t)
	entries := []access.AuditEntry{{Nonce: "change", Kind: access.KindUser, Name: "ann", Result: "ok"}}
	for i := range access.KeptUserEntries {
		entries = append(entries, access.AuditEntry{Nonce: fmt.Sprint(i), Kind: access.KindUser, Result: "ok", Viewer: true})
	}
	for batch := range slices.Chunk(entries, access.MaxAuditBatch) {
		if err := apply(access.AuditAppend{Entries: batch}); err != nil {
			t.Fatal(err)
		}
	}
	c.Read(func(v machines.View) {
		if len(v.Access.Audit(1, func(e *access.AuditEntry) bool { return e.Name == "ann" })) != 1 {
			t.Error("the logins of a viewer have displaced the change")
		}
	})
}
