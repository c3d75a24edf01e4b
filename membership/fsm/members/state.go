// Package members is sub-machine 1 of the cluster state. It stores the members with their
// incarnation and status, the membership epoch, and the join tokens. The package is pure. Package
// raftlog applies its commands, and the packages under node/ act on its state.
//
// The statuses and the commands that change them (SAFETY §3):
//
//	         AddNode            Admit              Leave{Done:false}   Leave{Done:true}
//	(none) ──────────▶ joining ───────▶ member ─────────────▶ leaving ─────────▶ left
//	                      │               │ Evict                │ Evict          │ Admit
//	                      └──────────────▶├◀─────────────────────┘                │
//	                                      ▼                                       │
//	                   member ◀─Admit─ fenced ◀─Fenced (machine 2)─ evicted       │
//	                   member ◀───────────────────────────────────────────────────┘
package members

import (
	"maps"
	"net"
	"slices"
	"time"
)

// Status is the membership status of a node.
type Status string

// The statuses. Only nodes with status member or leaving hold leases, serve, and are chosen as
// voters.
const (
	Joining Status = "joining" // added by token, not admitted yet
	Member  Status = "member"
	Leaving Status = "leaving" // draining, but still a member
	Left    Status = "left"
	Evicted Status = "evicted" // fence open
	Fenced  Status = "fenced"  // may be admitted or removed
)

// Roles holds the roles of a node. Voter is only a request; raftlog.PlanVoters selects the voters.
type Roles struct {
	Storage bool `json:"storage,omitempty"`
	Host    bool `json:"host,omitempty"`
	Witness bool `json:"witness,omitempty"`
	Voter   bool `json:"voter,omitempty"`
}

// Addresses holds the addresses of a node, each as host:port.
type Addresses struct {
	Raft   string   `json:"raft"`
	API    string   `json:"api,omitempty"`
	Gossip string   `json:"gossip,omitempty"`
	ISCSI  []string `json:"iscsi,omitempty"` // portals, storage nodes only
	// Replica is the address for replication traffic, on storage nodes only. It is empty in records
	// that predate the field, which means the default port on the Raft address.
	Replica string `json:"replica,omitempty"`
	// Locks is the address for lock manager traffic. An empty value has the same meaning as for
	// Replica.
	Locks string `json:"locks,omitempty"`
	// Alt is the node's IP address on a second network, without a port (since section version 6).
	// The ports of the other addresses, except the portals, are also open on it.
	Alt string `json:"alt,omitempty"`
}

// Host returns the node's second address if alt is set, and otherwise the host of its Raft address,
// which the kernel's lock manager also uses.
func (a Addresses) Host(alt bool) string {
	if alt {
		return a.Alt
	}
	host, _, _ := net.SplitHostPort(a.Raft)
	return host
}

// FormatWithAlt is the first cluster format that records Addresses.Alt.
const FormatWithAlt = 4

// Record describes one member.
type Record struct {
	Name string `json:"name"`
	// Incarnation is 0 until the first Admit and rises with each Admit. It never decreases, even if
	// the node is removed and added again.
	Incarnation uint64    `json:"incarnation"`
	BootID      string    `json:"boot_id"` // of the admitted or joining kernel
	Status      Status    `json:"status"`
	Roles       Roles     `json:"roles"`
	Addresses   Addresses `json:"addresses"`
	// Portals lists the iSCSI portals in addition to those in the node's configuration file, in
	// canonical form and sorted (since section version 2).
	Portals       []string `json:"portals,omitempty"`
	InitiatorName string   `json:"initiator_name,omitempty"` // unique among members
	// node number from 1, used as TPGT and DLM nodeid; never reused
	Index      int    `json:"index"`
	Format     uint32 `json:"format"`                // highest cluster format that its binary supports
	Request    string `json:"request,omitempty"`     // Request of the AddNode that created the record
	EvictEpoch uint64 `json:"evict_epoch,omitempty"` // epoch of the last Evict
	// Lease, if not 0, is the maximum lease duration of this incarnation while its control process
	// is being replaced (Extend).
	Lease   time.Duration `json:"lease_ns,omitempty"`
	Changed uint64        `json:"changed"` // log index of the last change
	// Secret is the CHAP secret of the node's initiator. If it is nil, the initiator name is enough
	// to log in (since section version 3).
	Secret *Secret `json:"secret,omitempty"`
	// Takeover maps a portal address to the takeover mode that applies when the node cannot serve
	// there (PortalTakeover; since section version 4).
	Takeover map[string]string `json:"takeover,omitempty"`
	// Key identifies the key of the node's certificate, which stays the same for as long as the
	// node is a member. It is "" if the key is not known yet (SetKey; since section version 5).
	Key string `json:"key,omitempty"`
	// OtherInitiators lists the names other than InitiatorName that this incarnation has reported,
	// and InitiatorsElsewhere lists those among them that have a session from another machine. Both
	// are normalized and sorted (ReportInitiators; since section version 6).
	OtherInitiators     []string `json:"other_initiators,omitempty"`
	InitiatorsElsewhere []string `json:"initiators_elsewhere,omitempty"`
	// RevokedInitiators lists the names that the last eviction revoked in addition to InitiatorName.
	// It is fixed by the eviction, so that all acknowledgments of the targets cover the same names.
	RevokedInitiators []string `json:"revoked_initiators,omitempty"`
	// InitiatorsReleased reports that the targets accept RevokedInitiators again, because the kernel of
	// the fenced incarnation is known to be dead.
	InitiatorsReleased bool `json:"initiators_released,omitempty"`
}

// Active reports whether the node counts as a member for leases and views.
func (r *Record) Active() bool { return r.Status == Member || r.Status == Leaving }

// LoginAddresses returns the addresses at which the node accepts iSCSI logins: first the portals
// from its configuration file, then those added through the cluster.
func (r *Record) LoginAddresses() []string {
	return slices.Concat([]string{}, r.Addresses.ISCSI, r.Portals)
}

// Clone returns a deep copy.
func (r *Record) Clone() Record {
	c := *r
	c.Addresses.ISCSI, c.Portals = slices.Clone(r.Addresses.ISCSI), slices.Clone(r.Portals)
	c.Secret, c.Takeover = r.Secret.clone(), maps.Clone(r.Takeover)
	c.OtherInitiators, c.InitiatorsElsewhere = slices.Clone(r.OtherInitiators), slices.Clone(r.InitiatorsElsewhere)
	c.RevokedInitiators = slices.Clone(r.RevokedInitiators)
	return c
}

// Token allows a node to join. The secret itself is never stored.
type Token struct {
	ID      string    `json:"id"`
	SHA256  string    `json:"sha256"` // hash of the secret, in hex
	Created time.Time `json:"created"`
	Expires time.Time `json:"expires"`
	Uses    int       `json:"uses"` // remaining uses; -1 means unlimited
	Roles   Roles     `json:"roles"`
}

// Tombstone holds the data that must be kept after a member is removed.
type Tombstone struct {
	Incarnation uint64 `json:"incarnation"`
	Index       int    `json:"index"`
	Removed     uint64 `json:"removed"` // log index
	// Roles has the roles that the node had. It is zero before clusterformat.RemovedRoles.
	Roles Roles `json:"roles,omitzero"`
	// The following fields are set for a node that was evicted. It is unknown whether its kernel
	// was ever reset, and that kernel may still have queued writes. So targets keep refusing its
	// initiator, and the same kernel may not join again.
	EvictEpoch    uint64 `json:"evict_epoch,omitempty"`
	InitiatorName string `json:"initiator_name,omitempty"`
	BootID        string `json:"boot_id,omitempty"`
	// RevokedInitiators is Record.RevokedInitiators, with one name on each line. It is not a slice,
	// because a Tombstone must stay comparable.
	RevokedInitiators string `json:"revoked_initiators,omitempty"`
	// InitiatorsReleased is Record.InitiatorsReleased.
	InitiatorsReleased bool `json:"initiators_released,omitempty"`
}

// State is the complete state of sub-machine 1.
type State struct {
	Name      string                `json:"name"` // cluster name; "" before Bootstrap
	UUID      string                `json:"uuid"`
	Epoch     uint64                `json:"epoch"` // +1 with each Admit, Evict and finished Leave; never decreases
	View      uint64                `json:"view"`  // +1 with each change of membership, roles or addresses
	LastIndex int                   `json:"last_index"`
	Members   map[string]*Record    `json:"members"`
	Tokens    map[string]*Token     `json:"tokens"`
	Removed   map[string]*Tombstone `json:"removed"`
	// SecretsForAll gives every node a secret when it is admitted (since section version 3).
	SecretsForAll bool `json:"secrets_for_all,omitempty"`
}

func newState() *State {
	return &State{Members: map[string]*Record{}, Tokens: map[string]*Token{}, Removed: map[string]*Tombstone{}}
}

// Clone returns a deep copy.
func (s *State) Clone() *State {
	c := *s
	c.Members = make(map[string]*Record, len(s.Members))
	for k, v := range s.Members {
		r := v.Clone()
		c.Members[k] = &r
	}
	c.Tokens = make(map[string]*Token, len(s.Tokens))
	for k, v := range s.Tokens {
		t := *v
		c.Tokens[k] = &t
	}
	c.Removed = make(map[string]*Tombstone, len(s.Removed))
	for k, v := range s.Removed {
		t := *v
		c.Removed[k] = &t
	}
	return &c
}

// List returns the members, ordered by node index.
func (s *State) List() []Record {
	out := make([]Record, 0, len(s.Members))
	for _, r := range s.Members {
		out = append(out, r.Clone())
	}
	slices.SortFunc(out, func(a, b Record) int { return a.Index - b.Index })
	return out
}

// Storage returns the names of the members with the storage role, including inactive ones, ordered
// by node index.
func (s *State) Storage() (out []string) {
	for _, r := range s.Members {
		if r.Roles.Storage {
			out = append(out, r.Name)
		}
	}
	slices.SortFunc(out, func(a, b string) int { return s.Members[a].Index - s.Members[b].Index })
	return out
}

// ListTokens returns the tokens, ordered by ID.
func (s *State) ListTokens() []Token {
	out := make([]Token, 0, len(s.Tokens))
	for _, k := range slices.Sorted(maps.Keys(s.Tokens)) {
		out = append(out, *s.Tokens[k])
	}
	return out
}
