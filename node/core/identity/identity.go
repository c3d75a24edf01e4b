package identity

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// File is the name of the identity file in data_dir. It exists once the node is a member.
const File = "node.json"

// Identity is the content of the identity file.
type Identity struct {
	Cluster     string `json:"cluster"`
	UUID        string `json:"uuid"`
	Node        string `json:"node"`
	Incarnation uint64 `json:"incarnation"` // as last admitted
	GossipKey   []byte `json:"gossip_key"`  // 32 bytes, shared by the cluster
	// ClusterKey seals the secrets in the Raft log (internal/seal). A node that was set up before
	// accounts existed has no key until it needs one.
	ClusterKey seal.Key `json:"cluster_key,omitempty"`
	// Next holds the new keys of a rotation in progress, and Old the keys from before it.
	Next  *Set             `json:"next_keys,omitempty"`
	Old   *Set             `json:"old_keys,omitempty"`
	Peers []localnode.Peer `json:"peers"` // nodes to contact while the local state is stale
	// Signers are the other nodes that hold or held the key of the current CA.
	Signers []Signer `json:"signers,omitempty"`
	// Host is the address that this node last advertised, without a port.
	Host string `json:"host,omitempty"`
	// Alt is the second address that the cluster has recorded for this node.
	Alt string `json:"alt,omitempty"`
	// Interface is the network interface that last had Host, and Network is the subnet that Host had there.
	Interface string `json:"interface,omitempty"`
	Network   string `json:"network,omitempty"`
	// Moved holds, by node name, the addresses to try instead of those in the cluster state.
	Moved map[string]Hint `json:"moved,omitempty"`
	// Founding is set if the cluster was created on this node and its first record may not be
	// written yet.
	Founding bool `json:"founding,omitempty"`
	// FoundingReplicas is the default number of replicas that the new cluster gets. It is cleared with Founding.
	FoundingReplicas int `json:"founding_replicas,omitempty"`
}

// Hint is an address at which a node is tried instead of the one in the cluster state.
type Hint struct {
	// Was is the Raft address that the cluster state had when the hint arrived. Any other recorded
	// address is newer than the hint.
	Was  string `json:"was"`
	API  string `json:"api"`
	Raft string `json:"raft"`
}

// Load reads the identity from dataDir. It returns false if the node is not a member yet.
func Load(dataDir string) (Identity, bool, error) {
	var id Identity
	path := filepath.Join(dataDir, File)
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return id, false, nil
	}
	if err != nil {
		return id, false, fmt.Errorf("read identity: %w", err)
	}
	if err := json.Unmarshal(b, &id); err != nil {
		return id, false, fmt.Errorf("read identity %s: %w", path, err)
	}
	return id, true, nil
}

// Save writes the identity to disk. From then on the node is a member.
func (id *Identity) Save(dataDir string) error {
	b, err := json.MarshalIndent(id, "", "  ")
	if err != nil {
		return fmt.Errorf("save identity: %w", err)
	}
	return durable.WriteFileOrSpare(filepath.Join(dataDir, File), append(b, '\n'), 0o600)
}

// Learn updates the peers and this node's second address from the cluster state. It reports whether
// anything changed. It keeps Host, because a restored cluster state may have an older address.
func (id *Identity) Learn(own members.Record, others []localnode.Peer) bool {
	was := *id
	id.Host, id.Alt = cmp.Or(id.Host, localnode.WithoutPort(own.Addresses.API)), own.Addresses.Alt
	id.Peers, id.Moved = others, Valid(id.Moved, others)
	return id.Host != was.Host || id.Alt != was.Alt ||
		!slices.Equal(id.Peers, was.Peers) || !maps.Equal(id.Moved, was.Moved)
}

// Valid returns a new map with the hints that the recorded addresses have not superseded.
func Valid(hints map[string]Hint, recorded []localnode.Peer) map[string]Hint {
	out := maps.Clone(hints)
	maps.DeleteFunc(out, func(n string, h Hint) bool {
		return !slices.ContainsFunc(recorded, func(p localnode.Peer) bool { return p.Name == n && p.Raft == h.Was })
	})
	return out
}
