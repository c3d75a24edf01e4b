// Package clvm is volume groups of LVM2 without LVM2: its parts read and write the
// metadata that lies on the disks, so that the lvm2 of a distribution and Blockhouse
// can use the same groups. Metadata never travels through Raft.
//
//	ondisk  labels, headers of metadata areas, the ring in which the texts lie
//	text    the grammar of metadata, backups and lvm.conf
//	meta    a group: its volumes, its checks, its free extents
//	commit  replaces the copies of a group's text, so that a power cut leaves the old or the new
//	backup  files with the metadata of groups, as they are and as they were
//	lvmconf reads lvm.conf, and finds the settings that cannot be honored
//	disks   finds and opens devices and files, and validates every write
//	locks   which locks a change takes; those of one machine are LVM2's files
//	groups  what groups a machine's disks hold, and changes of them
//	lvmap   a logical volume as a block device, without device-mapper
//	lockd   gives a distribution's lvm2 its locks, in the place of lvmlockd
//
// They may import dlm, membership, fence, the storage row and what is below.
package clvm
