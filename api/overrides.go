package api

// Overrider is implemented by the body of a request that can override a safety rule. A browser
// needs a recent password for such a request, whatever the rules of its route are.
type Overrider interface {
	// Overrides reports whether the request overrides a safety rule.
	Overrides() bool
}

// Overrides implements Overrider.
func (q VolumeScrub) Overrides() bool { return q.From != "" || q.Accept != "" || q.Force }

// Overrides implements Overrider.
func (q VolumeHandover) Overrides() bool { return q.Force }

// Overrides implements Overrider.
func (q SnapshotQuota) Overrides() bool { return q.Force }

// Overrides implements Overrider.
func (q SnapshotRollback) Overrides() bool { return q.Force }

// Overrides implements Overrider.
func (q BackupRestoreInPlace) Overrides() bool { return q.Force }

// Overrides implements Overrider.
func (q ServiceChange) Overrides() bool { return q.Force }

// Overrides implements Overrider.
func (q TargetSet) Overrides() bool { return q.Force }

// Overrides implements Overrider.
func (q ACLChange) Overrides() bool { return q.Force || q.Widen }

// Overrides implements Overrider.
func (q AccountBind) Overrides() bool { return q.Force }

// Overrides implements Overrider.
func (q VolumeRecover) Overrides() bool { return q.Force }
