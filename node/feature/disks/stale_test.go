package disks

import (
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// A host that still has a shared disk open does not get it back after other hosts could write.
func TestStaleHostGetsNoSharedDisk(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	q := api.DiskAttach{Volume: "db", Shared: true}
	l.attach(web2, q)
	open := api.DiskAttach{Volume: "db", Shared: true, InUse: true, Grant: l.attach(web1, q).Grant}
	l.attach(web1, open)
	l.detach(root, "db/web1")
	l.refused(web1, open, api.CodeRefused, api.ReasonStaleGrant)
}

// The refusal outlasts the other hosts, and a new attachment by an operator.
func TestStaleGrantOfASharedDiskStaysStale(t *testing.T) {
	t.Parallel()
	l, q := newLab(t), api.DiskAttach{Volume: "db", Shared: true}
	l.attach(web2, q)
	open := api.DiskAttach{Volume: "db", Shared: true, InUse: true, Grant: l.attach(web1, q).Grant}
	l.detach(root, "db/web1")
	l.detach(web2, "db/-")
	l.refused(web1, open, api.CodeRefused, api.ReasonStaleGrant)
	l.refused(web1, api.DiskAttach{Volume: "db", InUse: true, Grant: open.Grant}, api.CodeRefused, api.ReasonStaleGrant)
	l.attach(root, api.DiskAttach{Volume: "db", Shared: true, Host: "web1"})
	l.refused(web1, open, api.CodeRefused, api.ReasonStaleGrant)
}

// A host continues under its grant if it was the only host of the shared disk.
func TestOnlyHostOfASharedDiskContinues(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	q := api.DiskAttach{Volume: "db", Shared: true}
	open := api.DiskAttach{Volume: "db", Shared: true, InUse: true, Grant: l.attach(web1, q).Grant}
	l.detach(root, "db/web1")
	l.attach(web1, open)
	l.attach(web2, q)
	l.attach(web1, open)
}

// A revocation ends a host's access like a detach does. Only the last host
// of a shared disk continues afterwards, whichever host attached it last.
func TestRevokedHostOfASharedDisk(t *testing.T) {
	t.Parallel()
	l, q := newLab(t), api.DiskAttach{Volume: "db", Shared: true}
	lastOut := api.DiskAttach{Volume: "db", Shared: true, InUse: true, Grant: l.attach(web1, q).Grant}
	firstOut := api.DiskAttach{Volume: "db", Shared: true, InUse: true, Grant: l.attach(web2, q).Grant}
	for _, host := range []string{"web2", "web1"} {
		l.must(storage.HostChange{Name: host, Key: keyOf(host), Revoke: true})
		l.must(storage.HostSet{Name: host, Key: keyOf("new " + host)})
	}
	l.refused(hostCaller("web2", "new web2", ""), firstOut, api.CodeRefused, api.ReasonStaleGrant)
	l.attach(hostCaller("web1", "new web1", ""), lastOut)
}

// A node that was removed before the other host of a shared disk is stale when it joins again.
func TestRemovedNodeOfASharedDisk(t *testing.T) {
	t.Parallel()
	l, q, n2 := newLab(t), api.DiskAttach{Volume: "db", Shared: true}, root
	n2.Principal.Name = "n2"
	l.attach(root, q)
	open := api.DiskAttach{Volume: "db", Shared: true, InUse: true, Grant: l.attach(n2, q).Grant}
	l.cluster.Read(func(v machines.View) {
		for _, node := range []string{"n2", "n1"} {
			v.Storage.NodeChanged(v.Index, fsm.NodeEvent{What: fsm.NodeRemoved, Node: node})
		}
	})
	l.refused(n2, open, api.CodeRefused, api.ReasonStaleGrant)
}

// An attach waits for the targets between its check and its read of the secret. If the host is
// detached and attached again meanwhile, it must not get the secret of the new attachment.
func TestHostTurnsStaleDuringItsRequest(t *testing.T) {
	t.Parallel()
	l, q := newLab(t), api.DiskAttach{Volume: "db", Shared: true}
	l.attach(web2, q)
	checked := storage.DiskAttach{Volume: idOf("db"), Host: "web1", Shared: true, InUse: true,
		Grant: l.attach(web1, q).Grant, By: storage.DiskCaller{Kind: storage.ByHost, Name: "web1", Key: keyOf("web1")}}
	l.detach(root, "db/web1")
	l.attach(root, api.DiskAttach{Volume: "db", Shared: true, Host: "web1"})

	d := &disks{feature.Deps{Base: localnode.Base{Host: l.leader}, Keys: l.keys}}
	_, err := d.grant(t.Context(), &checked)
	if e, ok := errors.AsType[*fsm.Error](err); !ok || e.Reason != fsm.ReasonStaleGrant {
		t.Errorf("got %v, want the refusal of a stale grant", err)
	}
}

// The initiators of an ordinary LUN can write while a host has lost its disk, so that host is
// stale, whether the LUN was created before or after the loss.
func TestHostIsStaleAfterAnOrdinaryLUN(t *testing.T) {
	t.Parallel()
	const iqn = "iqn.2026-01.org.example:other"
	for _, shared := range []bool{false, true} {
		l := newLab(t)
		g := l.attach(web1, api.DiskAttach{Volume: "db", Shared: shared})
		l.must(storage.TargetCreate{Request: "other", IQN: iqn})
		export := storage.LunCreate{Request: "lun", Target: iqn, Number: 1, Volume: g.UUID}
		if shared {
			l.must(export)
		}
		l.detach(root, "db/web1")
		l.must(export)
		l.must(storage.LunDelete{Target: iqn, Number: 1})
		l.refused(web1, api.DiskAttach{Volume: "db", Shared: shared, InUse: true, Grant: g.Grant}, api.CodeRefused,
			api.ReasonStaleGrant)
	}
}
