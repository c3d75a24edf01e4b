package api

import "time"

// VolumeBackups describes how well backups protect a volume. A backup no longer counts if it was removed
// or found damaged, or if its repository was removed.
type VolumeBackups struct {
	// LastGood is the newest complete backup. It is omitted if there is none.
	LastGood *BackupRef `json:"last_good,omitempty" yaml:"last_good,omitempty"`
	// LastVerified is the newest backup for which one job has read and checked everything that a restore
	// needs. It is omitted if there is none.
	LastVerified *BackupRef `json:"last_verified,omitempty" yaml:"last_verified,omitempty"`
}

// BackupRef identifies a backup.
type BackupRef struct {
	Repository string `json:"repository" yaml:"repository"`
	ID         string `json:"id" yaml:"id"`
	// Time is when the backup's snapshot was taken, in whole seconds.
	Time time.Time `json:"time" yaml:"time"`
}
