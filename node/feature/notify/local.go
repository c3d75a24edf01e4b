package notify

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

// File is the file in data_dir that holds what a node needs to send notifications without quorum.
const File = "notify.json"

// localState is the content of File.
type localState struct {
	// Receivers is copied from the cluster state, because a node that starts without quorum has only
	// its last snapshot, which may be much older.
	Receivers []savedReceiver `json:"receivers,omitempty"`
	// Outages lists the notifications that were sent without quorum, until a leader records them.
	Outages []outage `json:"outages,omitempty"`
}

type savedReceiver struct {
	Receiver receiver        `json:"receiver"`
	Sealed   settings.Sealed `json:"sealed"`
	Record   record          `json:"record"` // only the parts about outages
}

// receiversForOutage returns the newest receivers that this node knows.
func (n *notifier) receiversForOutage() (out []savedReceiver) {
	if !n.CaughtUp() {
		n.mu.Lock()
		defer n.mu.Unlock()
		return n.local.Receivers
	}
	for _, r := range n.receivers() {
		rec, err := recordOf(r.ID).Get(n.Host)
		if err != nil {
			continue // status reports the error
		}
		maps.DeleteFunc(rec.Open, func(_ string, x reported) bool { return x.Problem.Severity != api.HealthNoQuorum })
		out = append(out, savedReceiver{r, r.sealed, record{Open: rec.Open, Outages: rec.Outages}})
	}
	return out
}

func (n *notifier) localPath() string { return filepath.Join(n.Config.DataDir, File) }

// changeLocal changes the local state, and saves it if it differs. A failed write is only logged,
// because it matters only if the node restarts without quorum.
func (n *notifier) changeLocal(change func(*localState)) {
	n.saving.Lock()
	defer n.saving.Unlock()
	n.mu.Lock()
	before, beforeErr := json.Marshal(n.local)
	change(&n.local)
	after, afterErr := json.Marshal(n.local)
	n.mu.Unlock()
	err := errors.Join(beforeErr, afterErr)
	if err == nil && !bytes.Equal(before, after) {
		err = durable.WriteFile(n.localPath(), after, 0o600)
	}
	if err != nil {
		n.Log.Warn("cannot save the local state of notifications", zap.Error(err))
	}
}

func (n *notifier) loadLocal() {
	var s localState
	b, err := os.ReadFile(n.localPath())
	if err == nil {
		err = json.Unmarshal(b, &s)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.Log.Warn("cannot read the local state of notifications", zap.Error(err))
		return
	}
	for i := range s.Receivers {
		s.Receivers[i].Receiver.sealed = s.Receivers[i].Sealed
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.local = s
}
