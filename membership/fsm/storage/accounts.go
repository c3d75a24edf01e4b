package storage

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Account is a CHAP name and its secret (RFC 7143 12.1.3). The secret is sealed with the cluster's
// key (see internal/seal; the owner is the account name). This state machine cannot decrypt the
// secret, and no dump of the state reveals it.
type Account struct {
	Name    string `json:"name"`
	Sealed  []byte `json:"sealed"`
	Key     string `json:"key"`     // ID of the sealing key; the same in all accounts
	Created uint64 `json:"created"` // log index
	Request string `json:"request"`
}

// Clone returns a deep copy.
func (a *Account) Clone() Account {
	c := *a
	c.Sealed = slices.Clone(a.Sealed)
	return c
}

// Auth names the accounts of a target, or of discovery.
type Auth struct {
	// Incoming lists the accounts that may log in, in the order in which they were bound. CHAP is
	// required if the list is not empty.
	Incoming []string `json:"incoming,omitempty"`
	// Outgoing is the account with which the target authenticates itself (mutual CHAP).
	Outgoing string `json:"outgoing,omitempty"`
}

// Clone returns a deep copy.
func (a Auth) Clone() Auth {
	a.Incoming = slices.Clone(a.Incoming)
	return a
}

// remove deletes the i-th incoming account. An empty list is stored as nil, because a state must
// have one canonical form so that its snapshot has the same bytes before and after a restore.
func (a *Auth) remove(i int) {
	if a.Incoming = slices.Delete(a.Incoming, i, i+1); len(a.Incoming) == 0 {
		a.Incoming = nil
	}
}

// AccountCreate records an account. Repeating it with the same Request has no effect. Value:
// Account.
type AccountCreate struct {
	Request string `json:"request"`
	Name    string `json:"name"`
	Sealed  []byte `json:"sealed"`
	Key     string `json:"key"`
	// Replace sets the secret even if the account already exists, and keeps its bindings. Deleting
	// and recreating the account would allow unauthenticated logins in between.
	Replace bool `json:"replace,omitempty"` // version 2
}

// AccountDelete removes an account and, like tgtd, all of its bindings. Unless Force is set, it is
// refused if the account is the last incoming account of a target, because that target would no
// longer require authentication. Value: nil.
type AccountDelete struct {
	Name  string `json:"name"`
	Force bool   `json:"force,omitempty"`
}

// AccountBind adds an account to a target, or to discovery if Target is empty.
// Value: Auth.
type AccountBind struct {
	Target   string `json:"target,omitempty"` // iqn
	Name     string `json:"name"`
	Outgoing bool   `json:"outgoing,omitempty"`
}

// AccountUnbind removes an account from a target, or from discovery if Target is empty. Value:
// Auth.
type AccountUnbind struct {
	Target   string `json:"target,omitempty"`
	Name     string `json:"name"`
	Outgoing bool   `json:"outgoing,omitempty"`
}

// TargetSet changes a target's parameters. An empty value resets a parameter to its default. If
// Offline is nil, the offline state is unchanged. Value: Target.
type TargetSet struct {
	Target  string            `json:"target"`
	Params  map[string]string `json:"params,omitempty"`
	Offline *bool             `json:"offline,omitempty"`
}

// LunSet changes the attributes that initiators see on a LUN, other than its volume. A nil field
// leaves the attribute unchanged. Value: LUN.
type LunSet struct {
	Target    string `json:"target"`
	Number    int    `json:"number"`
	ReadOnly  *bool  `json:"read_only,omitempty"`
	Removable *bool  `json:"removable,omitempty"`
	NoCache   *bool  `json:"no_cache,omitempty"`
	Shared    *bool  `json:"shared,omitempty"` // since FormatWithUses
}

// FSMKind implements fsm.Command.
func (c AccountCreate) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Replace {
		return fsm.Storage, kindAccountCreate, 2
	}
	return fsm.Storage, kindAccountCreate, 1
}
func (AccountDelete) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindAccountDelete, 1 }
func (AccountBind) FSMKind() (fsm.ID, uint16, uint32)   { return fsm.Storage, kindAccountBind, 1 }
func (AccountUnbind) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindAccountUnbind, 1 }
func (TargetSet) FSMKind() (fsm.ID, uint16, uint32)     { return fsm.Storage, kindTargetSet, 1 }
func (c LunSet) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Shared != nil {
		return fsm.Storage, kindLunSet, 2
	}
	return fsm.Storage, kindLunSet, 1
}

func validAccount(s string) error {
	if s == "" || len(s) > 255 {
		return fmt.Errorf("invalid account name of %d bytes: must be 1 to 255 bytes long (RFC 7143 6.1)", len(s))
	}
	for _, c := range s {
		if c <= ' ' || c == 0x7f {
			return fmt.Errorf("invalid account name %q: must not contain spaces or control characters", s)
		}
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *AccountCreate) Validate() error {
	if len(c.Sealed) < 29 || len(c.Sealed) > 1024 {
		return fmt.Errorf("create account %s: the encrypted secret must be 29 to 1024 bytes long, not %d",
			c.Name, len(c.Sealed))
	}
	if b, err := hex.DecodeString(c.Key); err != nil || len(b) != 8 {
		return fmt.Errorf("create account %s: invalid key ID %q", c.Name, c.Key)
	}
	return first(needRequest("create account", c.Request), validAccount(c.Name))
}

// Validate implements fsm.Validator.
func (c *AccountBind) Validate() error { return validAccount(c.Name) }

// Validate implements fsm.Validator.
func (c *TargetSet) Validate() error {
	for k, v := range c.Params {
		if k == "" || len(k) > 63 || len(v) > 255 ||
			strings.ContainsFunc(k+v, func(r rune) bool { return r < ' ' || r == 0x7f }) {
			return fmt.Errorf("change target %s: invalid parameter %q=%q: "+
				"the name must be 1 to 63 bytes and the value at most 255 bytes, without control characters",
				c.Target, k, v)
		}
	}
	return nil
}

// VolumeOn returns the volume that uses the given backing store on node, or nil. It ignores the
// options and wrappers of the store. It also ignores the node if the store's name refers to the
// same storage on every node.
func (s *State) VolumeOn(store, node string) *Volume {
	if store == "" {
		return nil
	}
	for _, v := range s.ListVolumes() {
		if v.usesStore(store, node) {
			return &v
		}
	}
	return nil
}

// usesStore reports whether v uses the given backing store on node.
func (v *Volume) usesStore(store, node string) bool {
	key, shared := keyOf(store)
	if key == "" {
		return false
	}
	k, _ := keyOf(v.Store)
	return k == key && (shared || slices.Contains(v.Config.Members(), node))
}

func keyOf(store string) (string, bool) {
	if store == "" {
		return "", false
	}
	u, err := storeurl.Parse(store)
	if err != nil {
		return "", false // the URL was validated at creation
	}
	return u.Key()
}

// OnSharedStore reports whether other nodes can write to the volume's store too.
func (v *Volume) OnSharedStore() bool {
	_, shared := keyOf(v.Store)
	return shared || v.Reaches()
}

func (m *Machine) account(op, name string) (*Account, error) {
	if a := m.s.Accounts[name]; a != nil {
		return a, nil
	}
	return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: name, Why: "no such account",
		Next: "run clusteradm account list"}
}

func (m *Machine) accountCreate(index uint64, c *AccountCreate) (any, error) {
	const op = "create account"
	old := m.s.Accounts[c.Name]
	if old != nil {
		if old.Request == c.Request {
			return old.Clone(), nil
		}
		if !c.Replace {
			return nil, &fsm.Error{Kind: fsm.KindExists, Op: op, Object: c.Name, Why: "this account already exists"}
		}
	}
	// All accounts use the same key, so a node that is missing the key can read from any account
	// which key to request.
	if k := m.s.SealingKey(); k != "" && k != c.Key {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Name,
			Why: "the existing accounts are encrypted with key " + k + ", but the new account uses key " + c.Key}
	}
	a := &Account{Name: c.Name, Sealed: slices.Clone(c.Sealed), Key: c.Key, Created: index, Request: c.Request}
	if old != nil {
		a.Created = old.Created
		m.next()
	}
	if m.s.Accounts == nil {
		m.s.Accounts = map[string]*Account{}
	}
	m.s.Accounts[c.Name] = a
	return a.Clone(), nil
}

func (m *Machine) accountDelete(c *AccountDelete) (any, error) {
	const op = "delete account"
	if _, err := m.account(op, c.Name); err != nil {
		return nil, err
	}
	for _, iqn := range slices.Sorted(maps.Keys(m.s.Targets)) {
		if err := m.s.Targets[iqn].checkAccountUnused(op, c.Name); err != nil {
			return nil, err
		}
	}
	auths := m.auths()
	if !c.Force {
		for _, where := range slices.Sorted(maps.Keys(auths)) {
			if a := auths[where]; len(a.Incoming) == 1 && a.Incoming[0] == c.Name {
				return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: c.Name,
					Why: "this is the only account bound to " + where +
						", which would be left without CHAP authentication",
					Next: "bind another account first, or add --force"}
			}
		}
	}
	m.next()
	for iqn, a := range auths {
		if a.Outgoing != c.Name && !slices.Contains(a.Incoming, c.Name) {
			continue
		}
		if t := m.s.Targets[iqn]; t != nil {
			a = &m.s.renewTarget(t).Auth
		}
		if i := slices.Index(a.Incoming, c.Name); i >= 0 {
			a.remove(i)
		}
		if a.Outgoing == c.Name {
			a.Outgoing = ""
		}
	}
	if delete(m.s.Accounts, c.Name); len(m.s.Accounts) == 0 {
		m.s.Accounts = nil
	}
	return nil, nil
}

// checkAccountUnused returns an error if an entry of the access list refers to the account, which
// then must not be removed.
func (t *Target) checkAccountUnused(op, account string) error {
	for _, initiator := range slices.Sorted(maps.Keys(t.ACL.Accounts)) {
		if t.ACL.Accounts[initiator] == account {
			return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: account,
				Why:  "initiator " + initiator + " can log in to " + t.IQN + " only with this account",
				Next: "run " + advice.Run("acl remove %s %s", t.IQN, initiator)}
		}
	}
	return nil
}

// auths returns the account bindings of discovery and of every target, keyed by the name that users
// see. The result is read-only.
func (m *Machine) auths() map[string]*Auth {
	out := map[string]*Auth{"discovery": &m.s.Discovery}
	for iqn, t := range m.s.Targets {
		out[iqn] = &t.Auth
	}
	return out
}

// auth returns the account bindings of a target, or of discovery if iqn is empty. The caller must
// call changed after a change and only then, because a refused command must change nothing.
func (m *Machine) auth(op, iqn string) (a *Auth, where string, changed func(), err error) {
	if iqn == "" {
		return &m.s.Discovery, "discovery", func() {}, nil
	}
	t, err := m.target(op, iqn)
	if err != nil {
		return nil, "", nil, err
	}
	return &t.Auth, iqn, func() { t.Generation = m.next() }, nil
}

func (m *Machine) accountBind(c *AccountBind) (any, error) {
	const op = "bind account"
	if _, err := m.account(op, c.Name); err != nil {
		return nil, err
	}
	a, where, changed, err := m.auth(op, c.Target)
	if err != nil {
		return nil, err
	}
	switch {
	case c.Outgoing && a.Outgoing != "":
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Name,
			Why:  where + " already has the outgoing account " + a.Outgoing,
			Next: "unbind that account first"}
	case !c.Outgoing && slices.Contains(a.Incoming, c.Name):
		return nil, &fsm.Error{Kind: fsm.KindExists, Op: op, Object: c.Name, Why: "the account is already bound to " + where}
	case c.Outgoing && slices.Contains(a.Incoming, c.Name), !c.Outgoing && a.Outgoing == c.Name:
		// Using one secret in both directions lets an attacker reflect a challenge (RFC 7143
		// 9.2.1).
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: c.Name, Why: "the account is already bound to " +
			where + " in the other direction; incoming and outgoing authentication must use different secrets"}
	}
	if c.Outgoing {
		a.Outgoing = c.Name
	} else {
		a.Incoming = append(a.Incoming, c.Name)
	}
	changed()
	return a.Clone(), nil
}

func (m *Machine) accountUnbind(c *AccountUnbind) (any, error) {
	const op = "unbind account"
	a, where, changed, err := m.auth(op, c.Target)
	if err != nil {
		return nil, err
	}
	i := slices.Index(a.Incoming, c.Name)
	if c.Outgoing && a.Outgoing != c.Name || !c.Outgoing && i < 0 {
		return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: c.Name,
			Why: "the account is not bound to " + where, Next: "run clusteradm account list"}
	}
	if t := m.s.Targets[c.Target]; t != nil && !c.Outgoing {
		if err := t.checkAccountUnused(op, c.Name); err != nil {
			return nil, err
		}
	}
	if c.Outgoing {
		a.Outgoing = ""
	} else {
		a.remove(i)
	}
	changed()
	return a.Clone(), nil
}

// These operations are also allowed on the target of a disk.
const (
	opChangeTarget = "change target"
	opChangeLUN    = "change lun"
)

func (m *Machine) targetSet(c *TargetSet) (any, error) {
	t, err := m.target(opChangeTarget, c.Target)
	if err != nil {
		return nil, err
	}
	for k, v := range c.Params {
		if v == "" {
			delete(t.Params, k)
			continue
		}
		if t.Params == nil {
			t.Params = map[string]string{}
		}
		t.Params[k] = v
	}
	if len(t.Params) == 0 {
		t.Params = nil
	}
	if c.Offline != nil {
		t.Offline = *c.Offline
	}
	t.Generation = m.next()
	return t.Clone(), nil
}

func (m *Machine) lunSet(c *LunSet) (any, error) {
	const op = opChangeLUN
	t, err := m.target(op, c.Target)
	if err != nil {
		return nil, err
	}
	l := t.LUNs[c.Number]
	if l == nil {
		return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: c.Target,
			Why: fmt.Sprintf("LUN %d not found", c.Number), Next: "run clusteradm lun list"}
	}
	if c.ReadOnly != nil {
		l.ReadOnly = *c.ReadOnly
	}
	if c.Removable != nil {
		l.Removable = *c.Removable
	}
	if c.NoCache != nil {
		l.NoCache = *c.NoCache
	}
	if c.Shared != nil {
		l.Shared = *c.Shared
	}
	t.Generation = m.next()
	return *l, nil
}

// SealingKey returns the ID of the key that seals all accounts, or "" if there are no accounts.
func (s *State) SealingKey() string {
	for _, a := range s.Accounts {
		return a.Key
	}
	return ""
}

// ListAccounts returns the accounts, newest first, which is the order that tgtadm shows.
func (s *State) ListAccounts() []Account {
	out := make([]Account, 0, len(s.Accounts))
	for _, a := range s.Accounts {
		out = append(out, a.Clone())
	}
	slices.SortFunc(out,
		func(a, b Account) int { return cmp.Or(cmp.Compare(b.Created, a.Created), cmp.Compare(a.Name, b.Name)) })
	return out
}
