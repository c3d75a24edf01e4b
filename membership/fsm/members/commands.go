package members

import (
	"encoding/hex"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Command kind numbers of sub-machine 1. Only append to this list.
const (
	kindBootstrap uint16 = iota + 1
	kindTokenCreate
	kindTokenRevoke
	kindAddNode
	kindAdmit
	kindEvict
	kindLeave
	kindRemove
	kindSetRoles
	kindSetAddresses
	kindReportFormat
	kindPortalAdd
	kindPortalRemove
	kindExtend
	kindSecretSet
	kindSecretsForAll
	kindPortalTakeover
	kindReseal
	kindSetKey
	kindReportInitiators
	kindReleaseInitiators
)

// NewNode is the description that a node provides when it is added.
type NewNode struct {
	Name          string    `json:"name"`
	BootID        string    `json:"boot_id"`
	Roles         Roles     `json:"roles"`
	Addresses     Addresses `json:"addresses"`
	InitiatorName string    `json:"initiator_name,omitempty"`
	Format        uint32    `json:"format"`
}

// Bootstrap creates the cluster and its first member (incarnation 1, index 1, epoch 1, view 1).
// Repeating it with the same UUID is a no-op, and another UUID fails with ErrExists. Value: Record.
type Bootstrap struct {
	Cluster string  `json:"cluster"`
	UUID    string  `json:"uuid"` // RFC 9562 text
	Node    NewNode `json:"node"`
}

// TokenCreate adds a join token and deletes the tokens that have expired by Now. Value: Token.
type TokenCreate struct {
	Now     time.Time `json:"now"`
	ID      string    `json:"id"`
	SHA256  string    `json:"sha256"` // SHA-256 of the secret, in hex
	Expires time.Time `json:"expires"`
	Uses    int       `json:"uses"` // ≥ 1, or -1 for unlimited
	Roles   Roles     `json:"roles"`
}

// TokenRevoke removes a token. Value: nil.
type TokenRevoke struct {
	ID string `json:"id"`
}

// AddNode atomically consumes one use of a token and adds the node with status joining and the next
// node index. The proposer hashes the presented secret, so the secret is never in the Raft log. The
// node's roles must be a subset of the token's roles. Repeating the command with the same Request
// is a no-op and consumes no use. Value: Record.
type AddNode struct {
	Request string    `json:"request"`
	Now     time.Time `json:"now"`
	Token   string    `json:"token"` // token ID
	Proof   string    `json:"proof"` // SHA-256 of the presented secret, in hex
	Node    NewNode   `json:"node"`
	// Clean is the proof that the kernel no longer uses cluster storage, as in Admit. It is needed
	// if the kernel was evicted before its node was removed.
	Clean string `json:"clean,omitempty"`
	// Key is Record.Key (since payload version 2).
	Key string `json:"key,omitempty"`
}

// Admit makes a node with status joining, left or fenced a member in incarnation From+1, and raises
// the epoch. It is refused while the node has an open fence or a running fence attempt. It is also
// refused for the kernel that was evicted, unless Clean describes the proof that the kernel no
// longer uses cluster storage (SAFETY §3). Repeating it is a no-op. Value: Record.
type Admit struct {
	Now    time.Time `json:"now"`
	Node   string    `json:"node"`
	From   uint64    `json:"from"` // the incarnation that the proposer saw
	BootID string    `json:"boot_id"`
	Format uint32    `json:"format,omitempty"` // 0 leaves the format unchanged
	Clean  string    `json:"clean,omitempty"`
	// Secret is the CHAP secret of the new incarnation. It is required if State.NeedsSecret is
	// true.
	Secret *Secret `json:"secret,omitempty"`
	// Above is an incarnation that the node had in a history that a rollback discarded. The new
	// incarnation is higher than both From and Above (since payload version 2).
	Above uint64 `json:"above,omitempty"`
	// Key replaces Record.Key for a machine that took the node's name in such a history (since
	// payload version 2).
	Key string `json:"key,omitempty"`
}

// FSMKind implements fsm.Command.
func (c Admit) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Above != 0 || c.Key != "" {
		return fsm.Members, kindAdmit, 2
	}
	return fsm.Members, kindAdmit, 1
}

// Next returns the incarnation that the command gives to the node.
func (c *Admit) Next() uint64 { return max(c.From, c.Above) + 1 }

// Evict ends the membership of a node incarnation. It sets the status to evicted, raises the epoch
// and opens a fence in sub-machine 2. It is an idempotent compare-and-set on the incarnation and
// the boot ID. Value: Eviction.
type Evict struct {
	Now         time.Time `json:"now"`
	Node        string    `json:"node"`
	Incarnation uint64    `json:"incarnation"`
	BootID      string    `json:"boot_id"`
	Reason      string    `json:"reason"`
	By          string    `json:"by,omitempty"` // leader or operator
}

// Eviction is the result of Evict.
type Eviction struct {
	Epoch   uint64 `json:"epoch"` // epoch of the eviction
	Already bool   `json:"already,omitempty"`
}

// Leave is the planned way to leave the cluster, and opens no fence. It is applied first with Done
// false, which sets the status to leaving. When the node has drained, it is applied with Done true,
// which sets the status to left and raises the epoch. Value: Record.
type Leave struct {
	Node        string `json:"node"`
	Incarnation uint64 `json:"incarnation"`
	Done        bool   `json:"done"`
}

// Remove deletes a node whose status is joining, left or fenced. Its index and incarnation are
// never reused. Value: nil.
type Remove struct {
	Node string `json:"node"`
	// KeepReplicas removes the node although volumes list it. Since clusterformat.Recovery.
	KeepReplicas bool `json:"keep_replicas,omitempty"`
}

// SetRoles replaces the roles. Value: Record.
type SetRoles struct {
	Node  string `json:"node"`
	Roles Roles  `json:"roles"`
}

// SetAddresses replaces the addresses and the initiator name. Value: Record.
type SetAddresses struct {
	Node          string    `json:"node"`
	Addresses     Addresses `json:"addresses"`
	InitiatorName string    `json:"initiator_name,omitempty"`
}

// ReportFormat records the highest cluster format that the node's binary supports. A node reports
// again when it restarts with another binary. Value: nil.
type ReportFormat struct {
	Node   string `json:"node"`
	Format uint32 `json:"format"`
}

// FSMKind implements fsm.Command.
func (TokenCreate) FSMKind() (fsm.ID, uint16, uint32)   { return fsm.Members, kindTokenCreate, 1 }
func (TokenRevoke) FSMKind() (fsm.ID, uint16, uint32)   { return fsm.Members, kindTokenRevoke, 1 }
func (Evict) FSMKind() (fsm.ID, uint16, uint32)         { return fsm.Members, kindEvict, 1 }
func (Leave) FSMKind() (fsm.ID, uint16, uint32)         { return fsm.Members, kindLeave, 1 }
func (SetRoles) FSMKind() (fsm.ID, uint16, uint32)      { return fsm.Members, kindSetRoles, 1 }
func (ReportFormat) FSMKind() (fsm.ID, uint16, uint32)  { return fsm.Members, kindReportFormat, 1 }
func (PortalAdd) FSMKind() (fsm.ID, uint16, uint32)     { return fsm.Members, kindPortalAdd, 1 }
func (PortalRemove) FSMKind() (fsm.ID, uint16, uint32)  { return fsm.Members, kindPortalRemove, 1 }
func (SecretSet) FSMKind() (fsm.ID, uint16, uint32)     { return fsm.Members, kindSecretSet, 1 }
func (SecretsForAll) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Members, kindSecretsForAll, 1 }

// FSMKind implements fsm.Command.
func (c Bootstrap) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Node.Addresses.Alt != "" {
		return fsm.Members, kindBootstrap, 2
	}
	return fsm.Members, kindBootstrap, 1
}

// FSMKind implements fsm.Command.
func (c AddNode) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Node.Addresses.Alt != "" {
		return fsm.Members, kindAddNode, 3
	}
	if c.Key != "" {
		return fsm.Members, kindAddNode, 2
	}
	return fsm.Members, kindAddNode, 1
}

// FSMKind implements fsm.Command.
func (c SetAddresses) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Addresses.Alt != "" {
		return fsm.Members, kindSetAddresses, 2
	}
	return fsm.Members, kindSetAddresses, 1
}

// FSMKind implements fsm.Command.
func (c Remove) FSMKind() (fsm.ID, uint16, uint32) {
	if c.KeepReplicas {
		return fsm.Members, kindRemove, 2
	}
	return fsm.Members, kindRemove, 1
}

// Kinds implements fsm.Machine.
func (*Machine) Kinds() []fsm.Kind {
	row := func(n uint16, name string, mk func() any, touches ...fsm.ID) fsm.Kind {
		return fsm.Kind{Number: n, Name: name, Since: 1, MaxVersion: 1, New: mk, Touches: touches}
	}
	return []fsm.Kind{
		{Number: kindBootstrap, Name: "bootstrap", Since: 1, MaxVersion: 2, Later: []uint32{FormatWithAlt},
			New: func() any { return new(Bootstrap) }},
		row(kindTokenCreate, "token-create", func() any { return new(TokenCreate) }),
		row(kindTokenRevoke, "token-revoke", func() any { return new(TokenRevoke) }),
		{Number: kindAddNode, Name: "add-node", Since: 1, MaxVersion: 3, Later: []uint32{FormatWithKeys, FormatWithAlt},
			New: func() any { return new(AddNode) }},
		{Number: kindAdmit, Name: "admit", Since: 1, MaxVersion: 2, Later: []uint32{fsm.FormatWithRollbacks},
			New: func() any { return new(Admit) }, Touches: []fsm.ID{fsm.Fence}},
		row(kindEvict, "evict", func() any { return new(Evict) }, fsm.Fence, fsm.Lockspace),
		row(kindLeave, "leave", func() any { return new(Leave) }),
		{Number: kindRemove, Name: "remove", Since: 1, MaxVersion: 2, Later: []uint32{clusterformat.Recovery},
			New: func() any { return new(Remove) }, Touches: []fsm.ID{fsm.Service}},
		row(kindSetRoles, "set-roles", func() any { return new(SetRoles) }),
		{Number: kindSetAddresses, Name: "set-addresses", Since: 1, MaxVersion: 2, Later: []uint32{FormatWithAlt},
			New: func() any { return new(SetAddresses) }},
		row(kindReportFormat, "report-format", func() any { return new(ReportFormat) }),
		row(kindPortalAdd, "portal-add", func() any { return new(PortalAdd) }),
		row(kindPortalRemove, "portal-remove", func() any { return new(PortalRemove) }),
		row(kindExtend, "extend", func() any { return new(Extend) }),
		row(kindSecretSet, "secret-set", func() any { return new(SecretSet) }),
		row(kindSecretsForAll, "secrets-for-all", func() any { return new(SecretsForAll) }),
		row(kindPortalTakeover, "portal-takeover", func() any { return new(PortalTakeover) }),
		{Number: kindReseal, Name: "reseal", Since: 2, MaxVersion: 1, New: func() any { return new(Reseal) },
			Touches: []fsm.ID{fsm.Fence, fsm.Storage, fsm.Service}},
		{Number: kindSetKey, Name: "set-key", Since: FormatWithKeys, MaxVersion: 1, New: func() any { return new(SetKey) }},
		{Number: kindReportInitiators, Name: "report-initiators", Since: FormatWithInitiators, MaxVersion: 1,
			New: func() any { return new(ReportInitiators) }},
		{Number: kindReleaseInitiators, Name: "release-initiators", Since: FormatWithInitiators, MaxVersion: 1,
			New: func() any { return new(ReleaseInitiators) }},
	}
}

// ValidName returns an error unless s is a valid node or cluster name. A name is similar to a DNS
// label, because it appears in certificates, lock tables and file names.
func ValidName(s string) error {
	if s == "" || len(s) > 63 {
		return fmt.Errorf("name %q: must be 1 to 63 characters long", s)
	}
	for i, c := range s {
		ok := c >= 'a' && c <= 'z' || c >= '0' && c <= '9' || (c == '-' || c == '_' || c == '.') && i > 0
		if !ok {
			return fmt.Errorf("name %q: must consist of a-z, 0-9, '-', '_' and '.', and start with a letter or digit", s)
		}
	}
	return nil
}

func validHostPort(what, a string) error {
	h, p, err := net.SplitHostPort(a)
	if err != nil || h == "" || p == "" || p == "0" {
		return fmt.Errorf("invalid %s address %q: must be HOST:PORT", what, a)
	}
	return nil
}

// Validate checks the syntax of the addresses.
func (a Addresses) Validate() error {
	if err := validHostPort("raft", a.Raft); err != nil {
		return err
	}
	if a.API != "" {
		if err := validHostPort("api", a.API); err != nil {
			return err
		}
	}
	if a.Gossip != "" {
		if err := validHostPort("gossip", a.Gossip); err != nil {
			return err
		}
	}
	if a.Replica != "" {
		if err := validHostPort("replica", a.Replica); err != nil {
			return err
		}
	}
	if a.Locks != "" {
		if err := validHostPort("locks", a.Locks); err != nil {
			return err
		}
	}
	if a.Alt != "" && net.ParseIP(a.Alt) == nil {
		return fmt.Errorf("invalid second address %q: must be an IP address", a.Alt)
	}
	for _, p := range a.ISCSI {
		if err := validHostPort("iscsi", p); err != nil {
			return err
		}
	}
	return nil
}

// Validate implements fsm.Validator for the fields that several commands share.
func (n NewNode) Validate() error {
	if err := ValidName(n.Name); err != nil {
		return err
	}
	if n.BootID == "" {
		return fmt.Errorf("node %s: boot ID is missing", n.Name)
	}
	if n.Format == 0 {
		return fmt.Errorf("node %s: cluster format is missing", n.Name)
	}
	return n.Addresses.Validate()
}

// Validate implements fsm.Validator.
func (c *Bootstrap) Validate() error {
	if err := ValidName(c.Cluster); err != nil {
		return err
	}
	if len(c.UUID) != 36 || c.UUID != strings.ToLower(c.UUID) {
		return fmt.Errorf("invalid cluster UUID %q: must be in lowercase RFC 9562 format", c.UUID)
	}
	return c.Node.Validate()
}

func validSum(s string) error {
	if b, err := hex.DecodeString(s); err != nil || len(b) != 32 || s != strings.ToLower(s) {
		return fmt.Errorf("invalid hash %q: must be 64 lowercase hexadecimal digits", s)
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *TokenCreate) Validate() error {
	if c.ID == "" {
		return fmt.Errorf("token ID is missing")
	}
	if c.Uses == 0 || c.Uses < -1 {
		return fmt.Errorf("token %s: invalid number of uses %d: must be 1 or more, or -1 for unlimited", c.ID, c.Uses)
	}
	if c.Now.IsZero() || !c.Expires.After(c.Now) {
		return fmt.Errorf("token %s: the expiry must be after the creation time", c.ID)
	}
	return validSum(c.SHA256)
}

// Validate implements fsm.Validator.
func (c *AddNode) Validate() error {
	if c.Request == "" {
		return fmt.Errorf("add node %s: request ID is missing", c.Node.Name)
	}
	if c.Now.IsZero() {
		return fmt.Errorf("add node %s: time is missing", c.Node.Name)
	}
	if err := validSum(c.Proof); err != nil {
		return err
	}
	if c.Key != "" {
		if err := validSum(c.Key); err != nil {
			return err
		}
	}
	return c.Node.Validate()
}

// Validate implements fsm.Validator.
func (c *Admit) Validate() error {
	if c.BootID == "" {
		return fmt.Errorf("admit %s: boot ID is missing", c.Node)
	}
	if c.Secret != nil {
		return c.Secret.validate(c.Node)
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *Evict) Validate() error {
	if c.BootID == "" || c.Reason == "" || c.Now.IsZero() {
		return fmt.Errorf("evict %s: boot ID, reason and time are required", c.Node)
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *SetAddresses) Validate() error { return c.Addresses.Validate() }

// Validate implements fsm.Validator.
func (c *ReportFormat) Validate() error {
	if c.Format == 0 {
		return fmt.Errorf("report cluster format of %s: the format must not be 0", c.Node)
	}
	return nil
}
