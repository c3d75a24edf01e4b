package erasure

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Backups returns the automatic order to delete count backups of v that a schedule no longer keeps. Backups
// are outside the cluster state, so the order has no command for Perform. The caller deletes them if
// Gate.Check permits it, and then calls Announce.
func Backups(v *storage.Volume, repository, oldest string, count int, schedule string) Order {
	reason, text := "schedule "+schedule+" no longer keeps it", "backup "+oldest+" of volume "+v.Name+" was removed from "+repository
	if count > 1 {
		reason = fmt.Sprintf("schedule %s no longer keeps %d backups, of which this is the oldest", schedule, count)
	}
	o := newOrder(Automatic, api.EraseBackup, v, reason, nil).announced("backup.removed", text)
	o.repository, o.backup = repository, oldest
	o.details = map[string]any{"repository": repository, "backup": oldest, "count": count}
	return o
}

// Announce publishes the event of an order that has been carried out.
func Announce(c Cluster, o Order) {
	if o.event != "" {
		c.Event(o.event, o.text, o.eventData())
	}
}
