package access

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestCredentialProblems(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	host := func(age, left time.Duration) func(*inventory) {
		return func(in *inventory) {
			in.storage.Hosts["h"] = &storage.Host{Name: "h", Key: "k", Created: 5, Issued: now.Add(-age), Expires: now.Add(left)}
		}
	}
	keys := func(kind string, left ...time.Duration) func(*inventory) {
		return func(in *inventory) {
			for _, d := range left {
				c := records.Credential{Kind: kind, Name: "p", Key: d.String(), Authority: "ca",
					Issued: now.Add(-365 * day), Expires: now.Add(d)}
				in.Credentials[c.ID()] = c
			}
		}
	}
	for name, tc := range map[string]struct {
		prepare  func(*inventory)
		severity api.Health // empty: no entry
		command  string
		code     api.ProblemCode
	}{
		"host with 31 days":    {host(365*day, 31*day), "", "", ""},
		"host with 29 days":    {host(365*day, 29*day), api.HealthDegraded, "credential renew", api.ProblemCredentialExpiring},
		"new short-lived host": {host(day, 6*day), "", "", ""},
		"old short-lived host": {host(6*day, day), api.HealthDegraded, "credential renew", api.ProblemCredentialExpiring},
		"expired host":         {host(365*day, -day), api.HealthDegraded, "credential renew", api.ProblemCredentialExpired},
		"user with 29 days":    {keys(records.KindUser, 29*day), api.HealthOK, "credential renew", api.ProblemCredentialExpiring},
		"tenant with 29 days": {keys(records.KindTenant, 29*day), api.HealthDegraded, "credential renew",
			api.ProblemCredentialExpiring},
		"tenant with a second token": {keys(records.KindTenant, 29*day, 99*day), api.HealthOK, "credential renew",
			api.ProblemCredentialExpiring},
		"replaced and expired": {keys(records.KindTenant, -day, 99*day), "", "", ""},
		"user after a rotation": {func(in *inventory) {
			keys(records.KindUser, 99*day, 98*day)(in)
			in.authorities = []string{"new"}
		}, api.HealthOK, "user certificate p", api.ProblemUserCertificateRotated},
		"rotation in format 2": {func(in *inventory) {
			in.storage.Hosts["h"], in.hostsEnded = &storage.Host{Name: "h", Key: "k", Created: 5}, 6
		}, api.HealthDegraded, "host token create h", api.ProblemHostTokenRotated},
	} {
		in := &inventory{State: records.State{Credentials: map[string]records.Credential{}}, now: now,
			storage: &storage.State{Hosts: map[string]*storage.Host{}}, authorities: []string{"ca"}}
		tc.prepare(in)
		got := in.credentialProblems()
		if tc.severity == "" && len(got) == 0 {
			continue
		}
		if len(got) != 1 || got[0].Severity != tc.severity || got[0].Code != tc.code || got[0].Name == "" ||
			!strings.Contains(got[0].Command, tc.command) {
			t.Errorf("%s: got %+v, want %q, %q and the command %q", name, got, tc.severity, tc.code, tc.command)
		}
	}
}

func TestUnrestrictedHostsShareOneProblem(t *testing.T) {
	t.Parallel()
	in := &inventory{storage: &storage.State{Hosts: map[string]*storage.Host{}}}
	for _, c := range []struct{ add, wantName string }{{"h1", "h1"}, {"h2", ""}} {
		in.storage.Hosts[c.add] = &storage.Host{Name: c.add, Key: "k"}
		got := in.unrestrictedHosts()
		if len(got) != 1 || got[0].Code != api.ProblemHostUnrestricted || got[0].Name != c.wantName {
			t.Errorf("after adding %s: %+v", c.add, got)
		}
	}
}
