package ipc

import (
	"encoding/json"
	"os"

	"github.com/blockhouse-san/blockhouse/config"
)

// WorkerListen holds the keys of [listen] that workers use, as the configuration file spells them. A
// worker keeps the values with which it started, even when the control process restarts with others.
type WorkerListen struct {
	ISCSI   []string `json:"iscsi,omitempty"`
	Replica string   `json:"replica,omitempty"`
	Locks   string   `json:"locks,omitempty"`
}

// ListenOf returns the addresses on which a worker of kind k listens if it starts with cfg.
func ListenOf(cfg *config.Config, k Kind) WorkerListen {
	switch k {
	case Storage:
		return WorkerListen{ISCSI: cfg.Listen.ISCSI, Replica: cfg.ReplicaAddr()}
	case Locks:
		return WorkerListen{Locks: cfg.LocksAddr()}
	default:
		return WorkerListen{}
	}
}

// pidRecord is the content of a pid file. It has the addresses of a worker, so that a new control
// process knows them before its first lease renewal.
type pidRecord struct {
	Proc
	Listen *WorkerListen `json:"listen,omitempty"`
}

// RunningListen returns the running worker of kind k and its addresses. The result known is false if no
// worker runs, or if the worker is of release 0.4.0, which does not record them.
func RunningListen(runDir string, k Kind) (p Proc, l WorkerListen, known bool) {
	var r pidRecord
	b, err := os.ReadFile(PIDFile(runDir, string(k)))
	if err != nil || json.Unmarshal(b, &r) != nil || r.Listen == nil || !r.Alive() {
		return p, l, false
	}
	return r.Proc, *r.Listen, true
}

// ListenFeature is the name under which the storage worker receives the NetworkPortals of each node, as a
// map by node name.
const ListenFeature = "listeners"

// NetworkPortal is an address at which a node's wildcard portal accepts logins.
type NetworkPortal struct {
	Prefix    string `json:"prefix"` // Prefix is the address with the length of its subnet, such as 10.0.0.2/24.
	Port      uint16 `json:"port"`
	Interface string `json:"interface"`
}
