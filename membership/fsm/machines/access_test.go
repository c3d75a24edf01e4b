package machines_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func credentialOf(kind, name, key string) access.Credential {
	return access.Credential{Kind: kind, Name: name, Key: sum(key), Issued: epochStart, Expires: epochStart.Add(time.Hour)}
}

// genAccess draws a command about users, tenants, hosts or the audit log.
func genAccess(c *machines.Cluster, r *rand.Rand, now time.Time) fsm.Command {
	if format, _ := c.Formats(nil); format < access.Format {
		return settings.Activate{Format: access.Format} // no leader proposes these commands in an earlier format
	}
	user, tenant := credentialOf(access.KindUser, "ann", "k"), credentialOf(access.KindTenant, "k8s", "k")
	add := func(c access.Credential) fsm.Command {
		return access.CredentialAdd{Credential: c, Mode: access.ToNew, Role: access.RoleViewer}
	}
	all := []fsm.Command{
		add(user), add(user), add(tenant), add(tenant),
		access.CredentialRenew{ID: user.ID(), Now: now, Expires: now.Add(time.Hour)},
		access.CredentialRevoke{ID: tenant.ID()},
		access.UserSet{Name: "ann", Role: access.RoleAdmin},
		access.UserRemove{Name: "ann"},
		access.TenantSet{Name: "k8s", Quota: 1 << 20},
		access.TenantRemove{Name: "k8s"},
		access.AuditAppend{Entries: []access.AuditEntry{{Nonce: fmt.Sprint(r.IntN(4)), Time: now, Kind: access.KindUser}}},
		storage.HostSet{Name: "web1", Key: sum("k")},
		storage.HostSet{Name: "web1", Key: sum("k"), Issued: now, Expires: now.Add(time.Hour)},
		storage.HostChange{Name: "web1", Key: sum("k"), Revoke: r.IntN(2) == 0},
		storage.HostRemove{Name: "web1"},
	}
	return all[r.IntN(len(all))]
}

// accessCluster returns a cluster of the newest format, and a function that applies commands to it.
func accessCluster(t *testing.T) (*machines.Cluster, func(fsm.Command) error) {
	t.Helper()
	c := empty(t)
	apply := func(cmd fsm.Command) error {
		t.Helper()
		e, err := fsm.Encode(cmd)
		if err != nil {
			t.Fatal(err)
		}
		return c.ApplyEntry(c.Index()+1, e).Err
	}
	err := errors.Join(apply(members.Bootstrap{Cluster: "c1", UUID: clusterUUID, Node: newNode("n1", machines.Format)}),
		apply(settings.Activate{Format: machines.Format}))
	if err != nil {
		t.Fatal(err)
	}
	return c, apply
}

func TestRevokedKeysStayRevoked(t *testing.T) {
	t.Parallel()
	_, apply := accessCluster(t)
	old, other := credentialOf(access.KindUser, "ann", "a"), credentialOf(access.KindUser, "ann", "b")
	for i, step := range []struct {
		cmd  fsm.Command
		want error
	}{
		{access.CredentialAdd{Credential: old, Mode: access.ToExisting}, fsm.ErrNotFound},
		{access.CredentialAdd{Credential: old, Mode: access.FirstUse}, nil},
		{access.CredentialAdd{Credential: other, Mode: access.ToNew, Role: access.RoleViewer}, fsm.ErrExists},
		{access.CredentialRevoke{ID: old.ID()}, nil},
		{access.CredentialAdd{Credential: old, Mode: access.FirstUse}, fsm.ErrRefused},
		{access.CredentialAdd{Credential: old, Mode: access.ToExisting}, fsm.ErrRefused},
		{access.CredentialRenew{ID: old.ID(), Expires: epochStart}, fsm.ErrRefused},
		{access.UserRemove{Name: "ann"}, nil},
		{access.CredentialAdd{Credential: old, Mode: access.FirstUse}, fsm.ErrRefused},
		{access.CredentialAdd{Credential: other, Mode: access.ToNew, Role: "root"}, fsm.ErrInvalid},
		{access.CredentialAdd{Credential: other, Mode: access.ToNew, Role: access.RoleViewer}, nil},
		{access.CredentialAdd{Credential: old, Mode: access.FirstUse}, fsm.ErrRefused},

		{storage.HostSet{Name: "k8s.a", Key: sum("a"), Tenant: "k8s"}, fsm.ErrNotFound},
		{access.CredentialAdd{Credential: credentialOf(access.KindTenant, "k8s", "a"), Mode: access.ToNew}, nil},
		{storage.HostSet{Name: "k8s.a", Key: sum("a"), Tenant: "k8s"}, nil},
		{storage.HostSet{Name: "k8s.A", Key: sum("a"), Tenant: "k8s"}, fsm.ErrExists},
		{storage.HostSet{Name: "k8s.a", Key: sum("b"), Expires: epochStart}, fsm.ErrExists},
		{storage.HostChange{Name: "k8s.a", Key: sum("a"), Revoke: true}, nil},
		{storage.HostSet{Name: "k8s.a", Key: sum("a"), Tenant: "k8s"}, fsm.ErrRefused},
		{access.TenantRemove{Name: "k8s"}, fsm.ErrRefused},
		{storage.HostRemove{Name: "k8s.a"}, nil},
		{access.TenantRemove{Name: "k8s"}, nil},
	} {
		if err := apply(step.cmd); !errors.Is(err, step.want) {
			t.Fatalf("step %d, %+v: got %v, want %v", i, step.cmd, err, step.want)
		}
	}
}

// Tokens and denied requests cannot push the changes of users out of the audit log. The log is
// bounded, stores a repeated entry once, and survives a snapshot.
func TestAuditLogRetention(t *testing.T) {
	t.Parallel()
	c, apply := accessCluster(t)
	next := 0
	add := func(kind, result string, n int) (last access.AuditAppend) {
		t.Helper()
		for ; n > 0; n -= len(last.Entries) {
			last = access.AuditAppend{}
			for range min(n, access.MaxAuditBatch) {
				next++
				last.Entries = append(last.Entries, access.AuditEntry{Nonce: fmt.Sprint(next), Kind: kind, Result: result})
			}
			if err := apply(last); err != nil {
				t.Fatal(err)
			}
		}
		return last
	}
	if err := apply(add(access.KindUser, "ok", 3)); err != nil {
		t.Fatal(err)
	}
	add("host", "ok", access.KeptOtherEntries)
	add(access.KindUser, "denied", 10)

	snapshot, err := c.Encode()
	if err != nil {
		t.Fatal(err)
	}
	restored := empty(t)
	if err := restored.Restore(io.NopCloser(bytes.NewReader(snapshot))); err != nil {
		t.Fatal(err)
	}
	var got []access.AuditEntry
	restored.Read(func(v machines.View) { got = v.Access.Audit(1<<20, func(*access.AuditEntry) bool { return true }) })
	if len(got) != 3+access.KeptOtherEntries || got[2].Seq != 3 || got[3].Seq != 14 || got[len(got)-1].Seq != uint64(next) {
		t.Errorf("%d entries, beginning with %+v", len(got), got[:4])
	}
}
