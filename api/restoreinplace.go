package api

// RouteRestoreInPlace restores a backup under the identity of its volume.
var RouteRestoreInPlace = declare[OfBackup[BackupRestoreInPlace], BackupJob]("POST", pathBackup+"/restore-in-place", ForAdmins,
	destructive.confirm(ConfirmID), textStartsJob)

// BackupRestoreInPlace restores a backup into a new volume, which then takes the name, the WWID, the tenant
// and the users of Volume. The previous volume is kept under another name and WWID. If Volume does not
// exist, the new volume gets the identity that the backup records.
type BackupRestoreInPlace struct {
	BackupRestore
	// Force replaces the volume even if hosts or services use it.
	Force bool `json:"force,omitempty"`
}
