package access

import (
	"cmp"
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
)

func init() {
	if invariants.Enabled {
		invariants.Register(newChecker)
	}
}

// checker checks that no credential or session outlasts its principal or its revocation.
type checker struct {
	m       *Machine
	audit   invariants.Counter
	revoked map[string]bool // revoked holds the IDs of the credentials that were revoked at the last check.
}

func newChecker(m *Machine) invariants.Checker { return &checker{m: m, revoked: map[string]bool{}} }

// Check implements invariants.Checker.
func (c *checker) Check() error {
	return cmp.Or(c.checkCredentials(), c.checkConsole(), c.audit.Advance("the audit sequence number", c.m.s.Audit.Seq))
}

func (c *checker) checkCredentials() error {
	s := c.m.s
	for id := range c.revoked {
		if x, exists := s.Credentials[id]; exists && !x.Revoked {
			return fmt.Errorf("the revoked credential %s is valid again", id)
		}
	}
	clear(c.revoked)
	for id, x := range s.Credentials {
		_, exists := s.Users[x.Name]
		if x.Kind == KindTenant {
			_, exists = s.Tenants[x.Name]
		}
		if !exists {
			return fmt.Errorf("credential %s belongs to the unknown %s %s", id, x.Kind, x.Name)
		}
		if x.Revoked {
			c.revoked[id] = true
		}
	}
	return nil
}

func (c *checker) checkConsole() error {
	s := c.m.s
	for user := range s.Logins {
		if _, exists := s.Users[user]; !exists {
			return fmt.Errorf("the unknown user %s has a password", user)
		}
	}
	for _, session := range s.Sessions {
		if _, exists := s.Users[session.User]; !exists {
			return fmt.Errorf("the unknown user %s has a session", session.User)
		}
	}
	return nil
}
