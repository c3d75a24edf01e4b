package control

import "github.com/blockhouse-san/blockhouse/node/feature/volumebackup"

// currentBackups returns the source of the backup metrics, or nil outside of a cluster.
func (d *Daemon) currentBackups() *volumebackup.Backups {
	if m := d.member(); m != nil {
		return m.volumeBackups
	}
	return nil
}
