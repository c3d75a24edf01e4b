package supervisor

import (
	"strings"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// ListenChange is a key of [listen] for which a running worker has another value than the control process.
type ListenChange struct {
	Worker     ipc.Kind `json:"worker"`
	Key        string   `json:"key"`
	Running    string   `json:"running"`    // Running is the value of the worker.
	Configured string   `json:"configured"` // Configured is the value of the control process.
	// WorkerIsNewer is set if the worker read the configuration file after the control process did.
	WorkerIsNewer bool `json:"worker_is_newer,omitempty"`
}

// Listen returns l with the addresses on which the running workers really listen.
func (w *Workers) Listen(l config.Listen) config.Listen {
	if _, running, known := ipc.RunningListen(w.RunDir, ipc.Storage); known {
		l.ISCSI, l.Replica = running.ISCSI, running.Replica
	}
	if _, running, known := ipc.RunningListen(w.RunDir, ipc.Locks); known {
		l.Locks = running.Locks
	}
	return l
}

// ListenChanges returns the differences between the running workers and the configuration.
func (w *Workers) ListenChanges() (out []ListenChange) {
	for _, kind := range w.Kinds {
		out = append(out, w.listenChanges(kind.Name)...)
	}
	return out
}

func (w *Workers) listenChanges(k ipc.Kind) (out []ListenChange) {
	if w.Configured == nil {
		return nil
	}
	p, running, known := ipc.RunningListen(w.RunDir, k)
	if !known {
		return nil
	}
	want := ipc.ListenOf(w.Configured, k)
	started, _ := w.started.Load(k)
	for _, c := range []ListenChange{
		{Key: "listen.iscsi", Running: strings.Join(running.ISCSI, ", "), Configured: strings.Join(want.ISCSI, ", ")},
		{Key: "listen.replica", Running: running.Replica, Configured: want.Replica},
		{Key: "listen.locks", Running: running.Locks, Configured: want.Locks},
	} {
		if c.Running != c.Configured {
			c.Worker, c.WorkerIsNewer = k, started == p.PID
			out = append(out, c)
		}
	}
	return out
}

// isOld reports whether a restart of the worker would give it the binary or the addresses of this process.
func (w *Workers) isOld(k ipc.Kind) bool {
	if w.runsOtherBinary(w.process(k)) {
		return true
	}
	changes := w.listenChanges(k)
	return len(changes) > 0 && !changes[0].WorkerIsNewer
}
