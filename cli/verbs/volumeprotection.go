package verbs

import "github.com/blockhouse-san/blockhouse/api"

// backupColumns returns the columns for the last good and the last verified backup of a volume.
func backupColumns() []col[api.Volume] {
	column := func(head string, pick func(*api.VolumeBackups) *api.BackupRef) col[api.Volume] {
		return col[api.Volume]{head: head, cell: func(v api.Volume) string {
			if v.Backups == nil || pick(v.Backups) == nil {
				return "none"
			}
			b := pick(v.Backups)
			return when(b.Time) + " (" + b.Repository + " " + b.ID + ")"
		}}
	}
	return []col[api.Volume]{
		column("LAST-BACKUP", func(b *api.VolumeBackups) *api.BackupRef { return b.LastGood }),
		column("LAST-VERIFIED-BACKUP", func(b *api.VolumeBackups) *api.BackupRef { return b.LastVerified }),
	}
}
