// Package identity is who this node is, beside its certificate, and what it must know of the
// cluster before it has heard anybody.
package identity

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/durable"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/host"
	"github.com/blockhouse-san/blockhouse/node/keys"
)

// File lies in data_dir. It exists once the node is a member.
const File = "node.json"

// Identity is what the file has.
type Identity struct {
	Cluster     string `json:"cluster"`
	UUID        string `json:"uuid"`
	Node        string `json:"node"`
	Incarnation uint64 `json:"incarnation"` // as last admitted
	GossipKey   []byte `json:"gossip_key"`  // 32 bytes, shared by the cluster
	// ClusterKey seals the secrets in the log (internal/seal). A node whose state
	// is older than accounts has none until it needs it.
	ClusterKey seal.Key `json:"cluster_key,omitempty"`
	// Next are the keys of a change that is under way, Old those from before it.
	Next  *keys.Set   `json:"next_keys,omitempty"`
	Old   *keys.Set   `json:"old_keys,omitempty"`
	Peers []host.Peer `json:"peers"` // whom to ask when the FSM is old
	// Signers are the other nodes that hold or held the key of the present authority.
	Signers []Signer `json:"signers,omitempty"`
	// Host is the address of this machine that the others have, without a port.
	Host string `json:"host,omitempty"`
	// Moved is where others are tried instead of where the log has them, by name.
	Moved map[string]Hint `json:"moved,omitempty"`
	// Founding: the cluster was made here and its first record may not be written yet.
	Founding bool `json:"founding,omitempty"`
}

// Hint is where a node is tried instead of where the log has it.
type Hint struct {
	// Was is the Raft address in the log when the hint came; another one there is newer.
	Was  string `json:"was"`
	API  string `json:"api"`
	Raft string `json:"raft"`
}

// Load gives false when the node is no member yet.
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

// Save writes the identity down. From then on the node is a member.
func (id *Identity) Save(dataDir string) error {
	b, err := json.MarshalIndent(id, "", "  ")
	if err != nil {
		return fmt.Errorf("save identity: %w", err)
	}
	return durable.WriteFile(filepath.Join(dataDir, File), append(b, '\n'), 0o600)
}

// Learn keeps what the identity says of the others, and of this node as they see it, in
// step with the log. It tells whether anything is new.
func (id *Identity) Learn(own members.Record, others []host.Peer) bool {
	was := *id
	id.Host = host.WithoutPort(own.Addresses.API)
	id.Peers, id.Moved = others, Valid(id.Moved, others)
	return id.Host != was.Host || !slices.Equal(id.Peers, was.Peers) || !maps.Equal(id.Moved, was.Moved)
}

// Valid are the hints that the log has not overruled, in a map of their own.
func Valid(hints map[string]Hint, recorded []host.Peer) map[string]Hint {
	out := maps.Clone(hints)
	maps.DeleteFunc(out, func(n string, h Hint) bool {
		return !slices.ContainsFunc(recorded, func(p host.Peer) bool { return p.Name == n && p.Raft == h.Was })
	})
	return out
}
