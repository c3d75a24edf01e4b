package target

import (
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// Options are fixed for the lifetime of a Server. The zero value is usable.
type Options struct {
	Logger *zap.Logger // nil = none
	// OnEvent receives events and may be nil. It is called from many goroutines and must not block.
	// Events are rate-limited (events.go).
	OnEvent func(Event)
	// Elsewhere returns, for each target, the portals at which other machines also serve it. It may
	// be nil. Discovery lists these portals after the local ones to an initiator that connected to
	// the address at. It is called from many goroutines.
	Elsewhere func(at netip.Addr, targets []string) [][]iscsi.Portal
	// NopInterval is how long a connection may be silent before it is pinged. NopTimeout is how
	// long the ping may go unanswered before the session is reset, unless data is moving (SAFETY
	// §4: 1 s and 1 s). A negative NopInterval disables pings.
	NopInterval, NopTimeout time.Duration
	LoginTimeout            time.Duration // of the whole login phase; 0 = 15 s
	// SendTimeout is how long a peer may accept no data before it is dropped. 0 means 30 s.
	SendTimeout time.Duration
	// StallLimit is the longest tolerated pause of the server itself. After a longer pause, every
	// connection is reset before anything is read from it (SAFETY §2). 0 disables the check.
	StallLimit time.Duration
	QueueDepth int // command window of a session; 0 = 128
	MaxLogins  int // connections that are not logged in yet; 0 = 256
	// MaxBuffered limits the bytes of command data in memory. A large command gets TASK SET FULL
	// above this limit or above its volume's share. 0 means 1 GiB.
	MaxBuffered int64
	Want        iscsi.Want // negotiation limits; zero = DefaultWant
}

func (o *Options) defaults() error {
	def := func(d *time.Duration, v time.Duration) {
		if *d == 0 {
			*d = v
		}
	}
	def(&o.NopInterval, time.Second)
	def(&o.NopTimeout, time.Second)
	def(&o.LoginTimeout, 15*time.Second)
	def(&o.SendTimeout, 30*time.Second)
	if o.QueueDepth == 0 {
		o.QueueDepth = 128
	}
	if o.QueueDepth < 1 || o.QueueDepth > maxQueueDepth {
		return fmt.Errorf("invalid queue depth %d: must be 1 to %d", o.QueueDepth, maxQueueDepth)
	}
	if o.MaxBuffered == 0 {
		o.MaxBuffered = 1 << 30
	}
	if o.MaxLogins == 0 {
		o.MaxLogins = 256
	}
	if o.Logger == nil {
		o.Logger = zap.NewNop()
	}
	if o.Want.MaxRecv == 0 {
		o.Want = DefaultWant()
	}
	return checkWant(&o.Want)
}

// Secret is a CHAP secret. It is redacted in logs and in JSON.
type Secret []byte

// String hides the secret.
func (Secret) String() string { return "(hidden)" }

// GoString hides the secret.
func (Secret) GoString() string { return "(hidden)" }

// MarshalText hides the secret.
func (Secret) MarshalText() ([]byte, error) { return []byte("(hidden)"), nil }

// Account is a CHAP name with its secret.
type Account struct {
	Name   string
	Secret Secret
}

// Auth configures how initiators authenticate. The zero value requires no authentication.
type Auth struct {
	// Accounts lists the accounts that may log in. If there are any, CHAP is required.
	Accounts []Account
	// Out is the account with which the target authenticates itself (mutual CHAP). An empty name
	// refuses mutual CHAP. Its secret must differ from those of all Accounts.
	Out Account
	// Algorithms lists the accepted algorithms. nil means all.
	Algorithms []iscsi.CHAPAlgorithm
}

func (a *Auth) required() bool { return len(a.Accounts) > 0 }

func (a *Auth) secret(name string) []byte {
	for _, c := range a.Accounts {
		if c.Name == name {
			return c.Secret
		}
	}
	return nil
}

func (a *Auth) validate() error {
	seen := map[string]bool{}
	for _, c := range a.Accounts {
		switch {
		case c.Name == "" || len(c.Secret) == 0:
			return errors.New("an account needs a name and a secret")
		case seen[c.Name]:
			return fmt.Errorf("account %s: configured twice", c.Name)
		case a.Out.Name != "" && string(c.Secret) == string(a.Out.Secret):
			return fmt.Errorf("account %s has the same secret as the outgoing account: "+
				"each direction of mutual CHAP needs its own secret",
				c.Name)
		}
		seen[c.Name] = true
	}
	if a.Out.Name != "" && len(a.Out.Secret) == 0 {
		return fmt.Errorf("outgoing account %s has no secret", a.Out.Name)
	}
	if a.Out.Name != "" && len(a.Accounts) == 0 {
		return fmt.Errorf("outgoing account %s requires an incoming account: "+
			"mutual CHAP authenticates the initiator first", a.Out.Name)
	}
	return nil
}

// Config is the desired state of a Server. Apply establishes it regardless of the previous state.
type Config struct {
	Targets []Target
	// Discovery is the authentication of discovery sessions.
	Discovery Auth
	// Own maps initiator names to dedicated accounts. Such an initiator must log in to every target
	// with its own account, regardless of the target's accounts. Discovery is not affected. When
	// the secret changes, sessions opened with the old secret are dropped, and sessions opened
	// without one continue.
	Own map[string]Account
	// Cut maps the names of fenced initiators, which may not log in, to the epoch at which they
	// were fenced.
	Cut map[string]uint64
	// Optional lists target portals that Apply skips if they cannot be opened. Server.Unopened
	// returns the reasons. A failure of any other portal fails the whole Apply. An optional portal is
	// opened even before its address is present.
	Optional []netip.AddrPort
	// Floating lists the portals on floating addresses. They are opened even before the address is
	// present. Discovery lists such a portal only to initiators that connected through it, and
	// lists no other portal to them.
	Floating []netip.AddrPort
	// Refuse lists local addresses at which connections are reset.
	Refuse []netip.Addr
	// Addresses lists the floating addresses, even those that a wildcard portal covers.
	Addresses []Address
}

// Target is an iSCSI target node.
type Target struct {
	IQN   string
	Alias string // TargetAlias, optional
	// TPGT is the target portal group tag, also the SCSI target port group;
	// RelPort is the relative target port identifier. Both 1 to 65535.
	TPGT, RelPort uint16
	// Portals are ADDRESS:PORT. For an unspecified address (0.0.0.0, [::]), initiators are given
	// the address that they connected to.
	Portals []netip.AddrPort
	ACL     ACL
	Auth    Auth
	LUNs    []LUN
	// Elsewhere lists the LUNs of the target that only other servers export. REPORT LUNS omits them.
	// Their commands fail with NOT READY, because initiators take LOGICAL UNIT NOT SUPPORTED for the
	// permanent loss of a device.
	Elsewhere []scsi.LUN
	// Offline refuses logins with "service unavailable", for drains.
	Offline bool
	// The following fields apply to new sessions. Zero values select the server's settings. Want
	// limits the negotiation. MaxSend is the maximum size of a Data-In in bytes (at least 512),
	// regardless of what the initiator declares. QueueDepth is the command window. NopInterval and
	// NopTimeout control pings, and a negative NopInterval disables them.
	Want                    iscsi.Want
	MaxSend, QueueDepth     int
	NopInterval, NopTimeout time.Duration
	// Redirect sends initiators to another portal, HOST:PORT[,TAG], before they authenticate.
	// RedirectForever makes the redirect permanent. If Redirect names a portal of this server by
	// address, logins at that portal are accepted.
	Redirect        string
	RedirectForever bool
}

// ACL controls which initiators may access a target. Every non-empty kind of rule must match. If
// there are no rules, Open decides.
type ACL struct {
	Open  bool
	Names []string       // iSCSI initiator names
	Nets  []netip.Prefix // of the initiator's address
	// Accounts maps an initiator name to the only CHAP account that may log in under it. If the
	// target does not have that account, the initiator cannot log in.
	Accounts map[string]string
	// ReadOnly are the initiator names for which every LUN is write-protected. Such an initiator
	// also cannot change reservations or mode pages, or reset a logical unit. Adding or removing a
	// name closes that initiator's sessions.
	ReadOnly []string
}

// account returns the account that an initiator must use, if its name is bound to one.
func (a *ACL) account(initiator string) (name string, bound bool) {
	for n, account := range a.Accounts {
		if iscsi.NormalizeName(n) == initiator {
			return account, true
		}
	}
	return "", false
}

// Allows reports whether an initiator may access the target.
func (a *ACL) Allows(name string, addr netip.Addr) bool {
	if len(a.Names) == 0 && len(a.Nets) == 0 {
		return a.Open
	}
	named := func(n string) bool { return iscsi.NormalizeName(n) == name }
	if len(a.Names) > 0 && !slices.ContainsFunc(a.Names, named) {
		return false
	}
	addr = addr.Unmap()
	return len(a.Nets) == 0 || slices.ContainsFunc(a.Nets, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// LUN is an entry of a target's LUN map.
type LUN struct {
	Number scsi.LUN
	// Volume identifies the data by a UUID in text form. Entries for the same volume in several
	// targets share one logical unit, including its task set, reservations and unit attentions.
	Volume string
	// Generation changes whenever the entry points to something else; sessions
	// older than the change are reset (SAFETY §4).
	Generation uint64
	// Device is owned by the caller, which closes it after the entry has been removed.
	Device       block.Device
	Gate         Gate         // nil = Open
	Reservations Reservations // nil = in memory, kept as long as the volume is served
	Identity     Identity
	// Groups lists all target port groups through which the volume is reachable, for REPORT TARGET
	// PORT GROUPS. nil means only this port, active/optimized. Every nexus gets a unit attention
	// (2A/06) when the groups change.
	Groups    []scsi.PortGroup
	Serving   Serving
	Limits    Limits
	ReadOnly  bool
	Removable bool
	// NoCache forces WCE to 0 (SBC-3 6.5.5), regardless of what hosts select. A write is then
	// durable before its status is sent.
	NoCache bool
	// Placeholder is set if Device only describes a volume that cannot be opened yet, and Gate admits
	// no I/O. Sessions continue when the real device replaces it.
	Placeholder bool
	// Loss reports lost writes to the hosts, unless it is nil.
	Loss *WriteLoss
}

// sameUnit reports whether another LUN has the same device, gate, reservations and identity.
func (l *LUN) sameUnit(o *LUN) bool {
	return l.Device == o.Device && l.Gate == o.Gate && l.Reservations == o.Reservations && l.Identity == o.Identity &&
		l.Placeholder == o.Placeholder && l.Loss == o.Loss
}

// Serving identifies the period in which this node serves a volume that other nodes could also
// serve. Every nexus gets a unit attention when Lease changes.
type Serving struct {
	Lease uint64 // 0: never
	// PowerLost is set if unflushed writes may be lost. The unit attention is then 29/00 instead of
	// 2A/06.
	PowerLost bool
	// Intact is set if no acknowledged write is known to be lost. A first login that begins with
	// READ CAPACITY then gets 29/07 instead of 29/00, so that its initiator can treat 29/00 as the loss
	// of its unflushed writes.
	Intact bool
}

// Identity is a volume's SCSI identity. It is fixed at creation and the same on every node.
type Identity struct {
	Product  string // INQUIRY product, 16 bytes; the first 8 are unique per volume
	Revision string // 4 bytes
	Serial   string // VPD 80
	UUID     [16]byte
	// NAA holds the 8 or 16 bytes of the NAA designator in VPD page 83h. If it is empty, the designator
	// is derived from UUID.
	NAA string
}

// designators returns the designators of the logical unit in VPD page 83h.
func (id *Identity) designators() []scsi.Designator {
	naa := []byte(id.NAA)
	if len(naa) == 0 {
		derived := scsi.NAA6(id.UUID)
		naa = derived[:]
	}
	return []scsi.Designator{scsi.DesignatorNAAValue(naa), scsi.DesignatorUUIDValue(id.UUID),
		scsi.DesignatorT10Value(Vendor, id.serial())}
}

func (id *Identity) serial() string {
	if id.Serial != "" {
		return id.Serial
	}
	return hex.EncodeToString(id.UUID[:])
}

// Vendor is the T10 vendor identification of every logical unit.
const Vendor = "BLKHOUSE"

// Validate returns the first error of a configuration.
func (c *Config) Validate() error { return c.validate(nil) }

// validate is like Validate but skips the per-target checks for the unchanged targets in kept.
func (c *Config) validate(kept []*servedTarget) error {
	if err := c.Discovery.validate(); err != nil {
		return fmt.Errorf("discovery: %w", err)
	}
	for name, a := range c.Own {
		if a.Name == "" || len(a.Secret) == 0 {
			return fmt.Errorf("initiator %s: the initiator's CHAP account needs a name and a secret", name)
		}
	}

	seen := make(map[string]bool, len(c.Targets))
	vols := make(map[string]*LUN, len(c.Targets))
	for i := range c.Targets {
		t := &c.Targets[i]
		if kept == nil || kept[i] == nil {
			if err := t.validate(); err != nil {
				return err
			}
		}
		name := iscsi.NormalizeName(t.IQN)
		if seen[name] {
			return fmt.Errorf("target %s: configured twice", t.IQN)
		}
		seen[name] = true
		for j := range t.LUNs {
			l := &t.LUNs[j]
			if v := vols[l.Volume]; v != nil && !v.sameUnit(l) {
				return fmt.Errorf("target %s lun %d: volume %s is already configured in another LUN with a different "+
					"device, gate or identity", t.IQN, l.Number, l.Volume)
			}
			vols[l.Volume] = l
		}
	}
	return nil
}

// validate returns the first error of one target.
func (t *Target) validate() error {
	if err := iscsi.CheckName(t.IQN); err != nil {
		return fmt.Errorf("target: %w", err)
	}
	if t.TPGT == 0 || t.RelPort == 0 {
		return fmt.Errorf("target %s: portal group tag %d and relative port %d must both be 1 to 65535",
			t.IQN, t.TPGT, t.RelPort)
	}
	if len(t.Portals) == 0 {
		return fmt.Errorf("target %s: no portal is configured", t.IQN)
	}
	if t.Redirect != "" {
		if _, err := iscsi.ParsePortal(t.Redirect); err != nil {
			return fmt.Errorf("target %s: redirect: %w", t.IQN, err)
		}
	}
	if err := t.Auth.validate(); err != nil {
		return fmt.Errorf("target %s: %w", t.IQN, err)
	}
	if err := t.validateLimits(); err != nil {
		return fmt.Errorf("target %s: %w", t.IQN, err)
	}

	nums := map[scsi.LUN]bool{}
	for j := range t.LUNs {
		l := &t.LUNs[j]
		switch {
		case l.Number > scsi.MaxLUN:
			return fmt.Errorf("target %s lun %d: the LUN must be 0 to %d", t.IQN, l.Number, scsi.MaxLUN)
		case nums[l.Number]:
			return fmt.Errorf("target %s lun %d: configured twice", t.IQN, l.Number)
		case l.Device == nil:
			return fmt.Errorf("target %s lun %d: no device is configured", t.IQN, l.Number)
		case l.Volume == "":
			return fmt.Errorf("target %s lun %d: no volume is configured", t.IQN, l.Number)
		case !slices.Contains([]int{0, 8, 16}, len(l.Identity.NAA)):
			return fmt.Errorf("target %s lun %d: the NAA designator must have 8 or 16 bytes", t.IQN, l.Number)
		}
		nums[l.Number] = true
	}
	return nil
}

func (t *Target) validateLimits() error {
	if t.Want.MaxRecv != 0 {
		if err := checkWant(&t.Want); err != nil {
			return err
		}
	}
	switch {
	case t.MaxSend != 0 && (t.MaxSend < 512 || t.MaxSend > iscsi.MaxDataSegment):
		return fmt.Errorf("invalid maximum data segment length %d: must be 512 to %d", t.MaxSend, iscsi.MaxDataSegment)
	case t.QueueDepth < 0 || t.QueueDepth > maxQueueDepth:
		return fmt.Errorf("invalid queue depth %d: must be 1 to %d", t.QueueDepth, maxQueueDepth)
	}
	return nil
}

const (
	maxQueueDepth = 4096
	// MaxRecoveryLevel is the highest error recovery level (RFC 7143 section 7) that Want can
	// enable. Some initiators always offer a higher level but have only been used with targets that
	// respond with 0, as tgt and LIO do. DefaultWant therefore also uses 0.
	MaxRecoveryLevel = 1
)

// DefaultWant returns the server's default negotiation limits. They are those of iscsi.DefaultWant,
// with error recovery level 0, multiple connections per session, and a DefaultTime2Retain of 0,
// because task reassignment requires level 2.
func DefaultWant() iscsi.Want {
	w := iscsi.DefaultWant()
	w.MaxConnections = 8
	w.DefaultTime2Retain = 0
	return w
}

// checkWant rejects limits that could negotiate a feature that the target does not support.
func checkWant(w *iscsi.Want) error {
	if err := w.Validate(); err != nil {
		return err
	}
	switch {
	case w.ErrorRecoveryLevel > MaxRecoveryLevel:
		return fmt.Errorf("invalid error recovery level %d: must be 0 to %d", w.ErrorRecoveryLevel, MaxRecoveryLevel)
	case !w.DataPDUInOrder || !w.DataSequenceInOrder:
		return errors.New("DataPDUInOrder and DataSequenceInOrder: only Yes is supported")
	}
	return nil
}

// Errors of the server.
var (
	ErrClosed   = errors.New("target server is closed")
	ErrPortBusy = errors.New("portal is in use")
)
