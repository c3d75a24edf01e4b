package api

// These codes identify problems with the keys of encrypted volumes and of backup repositories.
const (
	// ProblemClusterKeyNotSaved means that volumes are encrypted, and no saved cluster is known to contain
	// their master key. The loss of data_dir on all nodes could make the volumes unreadable.
	ProblemClusterKeyNotSaved ProblemCode = "cluster.key-not-saved"
	// ProblemBackupLocked means that the keys of a repository need the secret of storage.key_command,
	// which no online node provides. Backups and restores wait.
	ProblemBackupLocked ProblemCode = "backup.locked"
	// ProblemBackupKeyExposed means that nodes use storage.key_command, but the disk of a node may
	// still reveal the keys of a repository without that secret.
	ProblemBackupKeyExposed ProblemCode = "backup.key-exposed"
	// ProblemBackupSavesOff means that scheduled backups do not store the cluster's configuration in an
	// encrypted repository, because the cluster was migrated and the upgrade is not completed. It is advice.
	ProblemBackupSavesOff ProblemCode = "backup.saves-off"
)
