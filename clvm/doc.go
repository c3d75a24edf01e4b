// Package clvm implements LVM2 volume groups without LVM2. Its subpackages read and write the
// on-disk metadata, so a distribution's lvm2 and Blockhouse can use the same volume groups.
// Metadata never goes through Raft.
//
//	ondisk   encodes labels, metadata area headers and the ring buffer of metadata texts
//	text     parses the syntax of metadata, backups and lvm.conf
//	meta     models a volume group: its volumes, consistency checks and free extents
//	commit   replaces the metadata copies so that a power failure leaves the old or new version
//	backup   manages the backup and archive files of volume group metadata
//	lvmconf  reads lvm.conf and detects the settings that cannot be honored
//	disks    finds and opens devices and files, and validates every write
//	locks    defines the locks of a change and implements the local ones with LVM2's lock files
//	groups   scans a host's disks for volume groups and changes them
//	lvmap    exposes a logical volume as a block device without device-mapper
//	lockd    replaces lvmlockd and grants cluster locks to a distribution's lvm2
package clvm
