// Package lockd replaces lvmlockd. It serves the lock requests of LVM2 commands from the cluster's
// own lock manager:
//
//	vgcreate, lvcreate … ── /run/lvm/lvmlockd.socket ── lockd ── dlm.sock ── the node's lock manager
//
// A distribution's lvm2 therefore works on shared disks without lvmlockd, dlm_controld or corosync.
// The locks that lvmlockd keeps in the kernel's lock manager are kept in package dlm, under the
// same names:
//
//	lockspace    resource      held by
//	lvm_global   GLLK          commands that create (EX) or scan for (PR) groups and physical volumes
//	lvm_GROUP    VGLK          commands that change (EX) or read (PR) the group's metadata,
//	                           and each host that has started the group (NL)
//	lvm_GROUP    volume UUID   hosts on which the volume is active
//
// The lock of an active volume outlives both the command that took it and the daemon. Another host
// can get the lock when the volume is deactivated or the holder is fenced. The locks of a command
// are released when its process exits, regardless of what happens to the daemon, because a command
// that has lost its connection can still write.
//
// The server runs one goroutine per client and one per started group. The group's goroutine rejoins
// the lockspace after the lock manager has restarted.
package lockd
