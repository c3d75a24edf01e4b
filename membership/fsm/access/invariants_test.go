package access

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testinvariants"
)

func validState(*testing.T) (*section, invariants.Checker) {
	m := New(nil)
	m.s.Users["ann"], m.s.Tenants["shop"], m.s.Audit.Seq = User{Name: "ann"}, Tenant{Name: "shop"}, 3
	m.s.Credentials["1"] = Credential{Kind: KindUser, Name: "ann", Revoked: true}
	m.s.Credentials["2"] = Credential{Kind: KindTenant, Name: "shop"}
	m.s.Logins["ann"], m.s.Sessions["1"] = Login{}, Session{User: "ann"}
	return m.s, newChecker(m)
}

func TestInvariants(t *testing.T) {
	testinvariants.Detects(t, validState, map[string]func(*section){
		"valid again":         func(s *section) { s.Credentials["1"] = Credential{Kind: KindUser, Name: "ann"} },
		"to the unknown user": func(s *section) { delete(s.Users, "ann") },
		"unknown tenant":      func(s *section) { delete(s.Tenants, "shop") },
		"bob has a password":  func(s *section) { s.Logins["bob"] = Login{} },
		"bob has a session":   func(s *section) { s.Sessions["2"] = Session{User: "bob"} },
		"number decreased":    func(s *section) { s.Audit.Seq-- },
	})
}
