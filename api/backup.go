package api

import "time"

// Paths for saving and restoring the cluster configuration.
const (
	PathSave        = "/v1/cluster/save"         // POST Save
	PathRestorePlan = "/v1/cluster/restore-plan" // POST Restore
	PathRestore     = "/v1/cluster/restore"      // POST Restore
)

// MaxSaved limits the size of a saved cluster, in bytes. A save that would exceed it is refused.
const MaxSaved = 64 << 20

// Save requests the configuration of the whole cluster, encrypted with the passphrase.
type Save struct {
	Passphrase string `json:"passphrase"`
	// WillConfirm makes the master keys count as saved only after a second request with StoredKeys.
	// Otherwise they count as saved when the cluster responds.
	WillConfirm bool `json:"will_confirm,omitempty"`
	// StoredKeys confirms that the file with these Saved.UnconfirmedKeys was stored. Such a request needs
	// no passphrase, and its response has no file.
	StoredKeys string `json:"stored_keys,omitempty" audit:"show"`
}

// Saved is the response to Save. File is the input of Restore (docs/formats/backup.md).
type Saved struct {
	APIVersion string    `json:"apiVersion"`
	Cluster    string    `json:"cluster"`
	Index      uint64    `json:"index"` // Raft log index
	Time       time.Time `json:"time"`
	File       []byte    `json:"file,omitempty"`
	// UnconfirmedKeys has the IDs of the master keys in File that do not count as saved yet, with
	// commas between them. It is set only for a request with WillConfirm.
	UnconfirmedKeys string `json:"unconfirmed_keys,omitempty"`
}

// Restore recreates the cluster saved in File on the receiving node, which must have no Raft log.
// Lost and Confirm have the same meaning as in Force. A request for the plan needs neither.
type Restore struct {
	File       []byte   `json:"file"`
	Passphrase string   `json:"passphrase"`
	Lost       []string `json:"lost,omitempty" audit:"show"`
	Confirm    string   `json:"confirm,omitempty" audit:"show"`
	Operator   string   `json:"operator,omitempty" audit:"show"`
	Reason     string   `json:"reason,omitempty" audit:"show"`
	RollbackOptions
}

// RestorePlan describes what a Restore would do now.
type RestorePlan struct {
	ForcePlan
	Cluster string    `json:"cluster"`
	Saved   time.Time `json:"saved"`
	// Lives names a member that still has quorum. If it is set, this node rejoins that member's
	// cluster and nothing is restored.
	Lives string `json:"lives,omitempty"`
	// Blank reports that this node has lost its identity. It then knows neither the nodes that
	// joined after the save nor a later key rotation, and the machine that it replaces may still
	// run.
	Blank bool `json:"blank,omitempty"`
	// OwnKeys reports that the keys were rotated after the save, and that the newer ones stay.
	OwnKeys bool `json:"own_keys,omitempty"`
	// NewerKeys are nodes that answer with newer keys than those that are restored.
	NewerKeys []string `json:"newer_keys,omitempty"`
}

// Confirmation returns what Restore.Confirm must be besides the word absolutely. It returns "" if
// the restore needs no confirmation.
func (p RestorePlan) Confirmation() string {
	switch {
	case p.Lives != "":
		return ""
	case len(p.Lost) > 0:
		return p.Names()
	case p.Blank:
		return p.Node // the machine that had this name before
	}
	return ""
}
