package members

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// formatWithHashedTokens is the first cluster format in which the Raft log contains nothing that
// could be used to join the cluster.
const formatWithHashedTokens = 2

// StoredProof returns the form in which the Raft log stores a joining node's proof under the given
// cluster format. From format 2 that is a hash, so a reader of the log cannot present the proof.
// Nodes that support only the first format compare the proof itself with the token's record.
func StoredProof(format uint32, proof string) string {
	if format < formatWithHashedTokens {
		return proof
	}
	return sha256Hex(proof)
}

// RequestOf returns AddNode.Request for a joining node with the given join ID and proof. Only the
// joining node knows both values, so a reader of the Raft log cannot replay the join.
func RequestOf(id, proof string) string { return sha256Hex(id + " " + proof) }

func sha256Hex(s string) string {
	h := sha256.Sum256([]byte(s))
	return hex.EncodeToString(h[:])
}

// Judge returns the error with which AddNode would be refused now, and changes nothing. It keeps
// the requests of unauthenticated clients out of the Raft log unless they would succeed. Call it
// inside fsm.FSM.View.
func (m *Machine) Judge(c *AddNode) error {
	if err := c.Validate(); err != nil {
		return &fsm.Error{Kind: fsm.KindInvalid, Op: opJoin, Why: err.Error()}
	}
	known, err := m.checkJoin(c)
	if err != nil || known != nil {
		return err
	}
	return m.checkJoiningMachine(c)
}

const opJoin = "join"

// checkJoiningMachine refuses a machine that would be hit by the fence of another node, or that has
// escaped a fence (SAFETY §3.19, §3.20). It compares initiator names as targets do, and compares
// boot IDs regardless of the node name. Nodes that support only the first cluster format lack this
// check. So while that format is active, Apply skips the check and only Judge enforces it.
func (m *Machine) checkJoiningMachine(c *AddNode) error {
	refuse := func(kind fsm.ErrKind, next, why string, args ...any) error {
		return &fsm.Error{Kind: kind, Op: opJoin, Object: c.Node.Name, Why: fmt.Sprintf(why, args...), Next: next}
	}
	evicted := c.Clean == "" && !mutation.Off(mutation.AdmitByKernel) // without proof, the kernel may be an evicted one
	escaped := func(node string) error {
		return refuse(fsm.KindRefused,
			"reboot the node, or unmount its filesystems and log out of all targets; then join again",
			"the machine has not rebooted since it was evicted as node %s", strings.SplitN(node, replaced, 2)[0])
	}

	for _, r := range m.s.List() {
		if sameInitiator(r.InitiatorName, c.Node.InitiatorName) {
			return refuse(fsm.KindExists, nextInitiator,
				"initiator name %s is equivalent to that of node %s (%s), so fencing one node would also block the other",
				c.Node.InitiatorName, r.Name, r.InitiatorName)
		}
		if slices.Contains(r.OtherInitiators, iscsi.NormalizeName(c.Node.InitiatorName)) && r.Status != Left {
			return refuse(fsm.KindExists, nextInitiator,
				"node %s also logs in as %s, so fencing one node would also block the other", r.Name, c.Node.InitiatorName)
		}
		if evicted && (r.Status == Evicted || r.Status == Fenced) && r.BootID == c.Node.BootID {
			return escaped(r.Name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(m.s.Removed)) {
		if evicted && m.s.Removed[name].BootID == c.Node.BootID {
			return escaped(name)
		}
	}
	return nil
}

// sameInitiator compares two initiator names as targets do.
func sameInitiator(a, b string) bool {
	return a != "" && iscsi.NormalizeName(a) == iscsi.NormalizeName(b)
}

// replace keeps the tombstone old of an evicted machine when the new node n takes over its name. It
// is unknown whether the old machine was ever reset, so its initiator stays blocked and its kernel
// may not join. The exception is an initiator name that n itself uses. That name is released,
// because checkJoiningMachine has accepted it.
func (m *Machine) replace(old *Tombstone, n *NewNode) {
	if old != nil && old.BootID != "" && old.BootID != n.BootID && !mutation.Off(mutation.CutOutlivesNode) {
		m.s.Removed[fmt.Sprintf("%s%s%d", n.Name, replaced, old.Index)] = old
	}
	for _, t := range m.s.Removed {
		if sameInitiator(t.InitiatorName, n.InitiatorName) {
			t.InitiatorName = ""
		}
		t.release(iscsi.NormalizeName(n.InitiatorName))
	}
}

// replaced separates the name from the node index in the tombstone key of a node whose name now
// belongs to another machine. A valid node name never contains it.
const replaced = "#"

// Replaced reports whether a key of State.Removed belongs to a node whose name another machine has
// taken over.
func Replaced(key string) bool { return strings.Contains(key, replaced) }

// checkJoin validates c. It returns the existing record if c repeats the AddNode that created it.
// The token is checked first, so a caller without a token learns nothing about the cluster.
func (m *Machine) checkJoin(c *AddNode) (*Record, error) {
	refuse := func(kind fsm.ErrKind, next, why string, args ...any) (*Record, error) {
		return nil, &fsm.Error{Kind: kind, Op: opJoin, Object: c.Node.Name, Why: fmt.Sprintf(why, args...), Next: next}
	}
	const again = "run clusteradm token create on a member and join with the new token"

	known := m.s.Members[c.Node.Name]
	if known != nil && known.Request == c.Request && known.BootID == c.Node.BootID {
		return known, nil
	}

	t := m.s.Tokens[c.Token]
	switch {
	case t == nil:
		return refuse(fsm.KindDenied, again, "token %s is unknown, used up or revoked", c.Token)
	case !c.Now.Before(t.Expires):
		return refuse(fsm.KindDenied, again, "token %s expired at %s", c.Token, t.Expires.Format(time.RFC3339))
	case sha256Hex(t.SHA256) == c.Proof: // the token was stored in the old, unhashed form
		return refuse(fsm.KindDenied, again,
			"token %s is no longer valid, because it was created in cluster format 1", c.Token)
	case subtle.ConstantTimeCompare([]byte(t.SHA256), []byte(c.Proof)) != 1:
		return refuse(fsm.KindDenied, again, "invalid secret for token %s", c.Token)
	}
	if extra := c.Node.Roles.without(t.Roles).Names(); len(extra) > 0 {
		return refuse(fsm.KindDenied,
			"run "+advice.Run("token create --roles %s", strings.Join(c.Node.Roles.Names(), ","))+
				" on a member, or change [roles] in the new node's clusterd.toml",
			"token %s allows the roles %s, but the node also requests %s", c.Token,
			strings.Join(t.Roles.Names(), ", "), strings.Join(extra, ", "))
	}

	if known != nil {
		return refuse(fsm.KindExists,
			"join under another name, or if this machine takes that node's place, run "+
				advice.Run("node replace %s", c.Node.Name)+" on a member first",
			"a node with this name already exists (status: %s)", known.Status)
	}
	if f := m.config.Format(); c.Node.Format < f {
		return refuse(fsm.KindRefused, "upgrade clusterd on that node first",
			"the node's clusterd supports cluster formats up to %d, but the cluster uses format %d", c.Node.Format, f)
	}
	if err := m.uniqueInitiator(opJoin, c.Node.Name, c.Node.InitiatorName); err != nil {
		return nil, err
	}
	if old := m.s.Removed[c.Node.Name]; old != nil && old.BootID == c.Node.BootID && c.Clean == "" {
		return refuse(fsm.KindRefused,
			"reboot the node, or unmount its filesystems and log out of all targets; then join again",
			"the machine was evicted before the node was removed, and has not rebooted since")
	}
	return nil, nil
}

// without returns the roles of a that are not in b.
func (a Roles) without(b Roles) Roles {
	return Roles{Storage: a.Storage && !b.Storage, Host: a.Host && !b.Host,
		Witness: a.Witness && !b.Witness, Voter: a.Voter && !b.Voter}
}

// Names returns the roles as users write them.
func (a Roles) Names() []string {
	out := []string{}
	for _, r := range []struct {
		on   bool
		name string
	}{{a.Voter, "voter"}, {a.Storage, "storage"}, {a.Host, "host"}, {a.Witness, "witness"}} {
		if r.on {
			out = append(out, r.name)
		}
	}
	return out
}

// RolesOf parses the result of Names. The witness role implies the voter role.
func RolesOf(names []string) (Roles, error) {
	var r Roles
	for _, n := range names {
		switch n {
		case "voter":
			r.Voter = true
		case "storage":
			r.Storage = true
		case "host":
			r.Host = true
		case "witness":
			r.Witness, r.Voter = true, true
		default:
			return r, fmt.Errorf("invalid role %q: must be voter, storage, host or witness", n)
		}
	}
	return r, nil
}
