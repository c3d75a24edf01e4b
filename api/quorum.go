package api

import "strings"

// Paths of the requests that change the quorum configuration.
const (
	PathArbiter  = "/v1/quorum/arbiter"
	PathExpected = "/v1/quorum/expected"
	PathForce    = "/v1/quorum/force"
)

// Arbiter is the tiebreaker that decides which of two voters continues when they lose contact.
type Arbiter struct {
	Address string `json:"address" yaml:"address"` // HOST:PORT of clusterd --arbiter, or iscsi://HOST/IQN/LUN
	// State is ready (either voter may continue alone), alone (only one node may, because the other
	// does not vote), closed (the arbiter is not used because other nodes vote), silent (it does
	// not respond) or unknown (no leader reports its state).
	State string `json:"state" yaml:"state"`
	Text  string `json:"text,omitempty" yaml:"text,omitempty"` // the arbiter's record, or the error
}

// IsReady reports whether either voter may continue alone. It returns false if a is nil.
func (a *Arbiter) IsReady() bool { return a != nil && a.State == ArbiterReady }

// States of an Arbiter.
const (
	ArbiterReady   = "ready"
	ArbiterAlone   = "alone"
	ArbiterClosed  = "closed"
	ArbiterSilent  = "silent"
	ArbiterUnknown = "unknown"
)

// ArbiterSet configures the arbiter of two voters, or removes it if Off is set.
type ArbiterSet struct {
	Address string `json:"address,omitempty" audit:"address"`
	// Secret is the token of the arbiter service. For a LUN it is USER%PASSWORD, or empty.
	Secret string `json:"secret,omitempty"`
	Off    bool   `json:"off,omitempty"`
}

// ExpectedVotes sets the desired number of voters: 1, 3 or 5.
type ExpectedVotes struct {
	Votes int `json:"votes"`
}

// ForcePlan describes the effect of forcing quorum on the receiving node.
type ForcePlan struct {
	APIVersion string   `json:"apiVersion" yaml:"apiVersion"`
	Node       string   `json:"node" yaml:"node"`           // its state becomes the cluster state
	Lost       []string `json:"lost" yaml:"lost"`           // unreachable members; they must be powered off
	Survivors  []string `json:"survivors" yaml:"survivors"` // reachable members that stay in the cluster
	Warning    string   `json:"warning,omitempty" yaml:"warning,omitempty"`
	// Silent are nodes that do not answer and are not active members in the state that stays. The
	// discarded history may have admitted them again, so they must be off too.
	Silent []string `json:"silent,omitempty" yaml:"silent,omitempty"`
	// Outdated are the volumes that have a replica on a node that does not answer, as far as the
	// state that stays knows. That replica may be newer than the one that will serve, and is
	// overwritten.
	Outdated []string `json:"outdated,omitempty" yaml:"outdated,omitempty"`
	// Unavailable are the volumes whose replicas are all on nodes that do not answer. They stay down
	// until one of those nodes returns, and are lost if none does.
	Unavailable []string `json:"unavailable,omitempty" yaml:"unavailable,omitempty"`
	// Reserved are the volumes that have persistent registrations in the state that stays. The name of a
	// deleted volume is followed by " (deleted)".
	Reserved []string `json:"reserved,omitempty" yaml:"reserved,omitempty"`
	// HostDisks are the disks that hosts other than nodes have in that state, as "VOLUME (HOST)".
	HostDisks []string `json:"host_disks,omitempty" yaml:"host_disks,omitempty"`
}

// The values of RollbackOptions.Reservations.
const (
	ReservationsKeep   = "keep"
	ReservationsRevoke = "revoke"
)

// RollbackOptions choose what a forced quorum or a restore does with access that the discarded
// history may have taken from a host.
type RollbackOptions struct {
	// Reservations is ReservationsKeep or ReservationsRevoke. By default a restore revokes
	// persistent registrations and a forced quorum keeps them.
	Reservations string `json:"reservations,omitempty" audit:"show"`
	// DetachDisks detaches the disks of all hosts that are not nodes.
	DetachDisks bool `json:"detach_disks,omitempty"`
}

// Validate returns an *Error if an option has an invalid value.
func (o RollbackOptions) Validate() error {
	switch o.Reservations {
	case "", ReservationsKeep, ReservationsRevoke:
		return nil
	}
	return Errorf(CodeUsage, "repeat the command with --reservations keep or --reservations revoke",
		"invalid value %q for reservations: must be keep or revoke", o.Reservations)
}

// Revokes reports whether persistent registrations are revoked, in a restore or in a forced quorum.
func (o RollbackOptions) Revokes(restore bool) bool {
	return o.Reservations == ReservationsRevoke || o.Reservations == "" && restore
}

// Names returns the lost nodes, separated by commas, in the form that a script passes as
// confirmation. It returns "none" if all members are reachable but still cannot continue.
func (p ForcePlan) Names() string {
	if len(p.Lost) == 0 {
		return "none"
	}
	return strings.Join(p.Lost, ",")
}

// Force forces quorum, which makes the receiving node's state the cluster state. Lost must repeat
// ForcePlan.Lost. Confirm is the word "absolutely" or the result of ForcePlan.Names.
type Force struct {
	Lost     []string `json:"lost" audit:"show"`
	Confirm  string   `json:"confirm" audit:"show"`
	Operator string   `json:"operator" audit:"show"`
	Reason   string   `json:"reason" audit:"show"`
	RollbackOptions
}
