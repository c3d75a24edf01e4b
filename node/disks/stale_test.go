package disks

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// A host that still has a shared disk open does not get it back after other hosts could write.
func TestStaleHostGetsNoSharedDisk(t *testing.T) {
	inEachFormat(t, func(t *testing.T, l *lab) {
		q := api.DiskAttach{Volume: "db", Shared: true}
		l.attach(web2, q)
		open := api.DiskAttach{Volume: "db", Shared: true, InUse: true, Grant: l.attach(web1, q).Grant}
		l.attach(web1, open)
		l.detach(root, "db/web1")
		l.refused(web1, open, api.CodeRefused, api.ReasonStaleGrant)
	})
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
	inEachFormat(t, func(t *testing.T, l *lab) {
		q := api.DiskAttach{Volume: "db", Shared: true}
		open := api.DiskAttach{Volume: "db", Shared: true, InUse: true, Grant: l.attach(web1, q).Grant}
		l.detach(root, "db/web1")
		l.attach(web1, open)
		l.attach(web2, q)
		l.attach(web1, open)
	})
}
