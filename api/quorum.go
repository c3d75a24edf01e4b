package api

import "strings"

// Paths of what changes the vote.
const (
	PathArbiter  = "/v1/quorum/arbiter"
	PathExpected = "/v1/quorum/expected"
	PathForce    = "/v1/quorum/force"
)

// Arbiter is who decides which of two voters goes on when they lose each other.
type Arbiter struct {
	Address string `json:"address" yaml:"address"` // HOST:PORT of clusterd --arbiter, or iscsi://HOST/IQN/LUN
	// State: ready (either voter may go on alone), alone (only one node may, because the
	// other does not vote), closed (it is not asked: other nodes vote), silent (it does
	// not answer), unknown (no leader says).
	State string `json:"state" yaml:"state"`
	Text  string `json:"text,omitempty" yaml:"text,omitempty"` // the record, or the error
}

// States of an Arbiter.
const (
	ArbiterReady   = "ready"
	ArbiterAlone   = "alone"
	ArbiterClosed  = "closed"
	ArbiterSilent  = "silent"
	ArbiterUnknown = "unknown"
)

// ArbiterSet sets the arbiter of two voters, or with Off takes it away.
type ArbiterSet struct {
	Address string `json:"address,omitempty"`
	Secret  string `json:"secret,omitempty"` // token of the service; of a LUN: USER%PASSWORD, or none
	Off     bool   `json:"off,omitempty"`
}

// ExpectedVotes says how many voters are wanted: 1, 3 or 5.
type ExpectedVotes struct {
	Votes int `json:"votes"`
}

// ForcePlan is what a quorum by force on the asked node would mean.
type ForcePlan struct {
	APIVersion string   `json:"apiVersion" yaml:"apiVersion"`
	Node       string   `json:"node" yaml:"node"`           // whose state becomes that of the cluster
	Lost       []string `json:"lost" yaml:"lost"`           // members that do not answer: they must be off
	Survivors  []string `json:"survivors" yaml:"survivors"` // members that answer and come along
	Warning    string   `json:"warning,omitempty" yaml:"warning,omitempty"`
	// Silent are nodes that do not answer and are not active members in the state that stays. The
	// discarded history may have admitted them again, so they must be off too.
	Silent []string `json:"silent,omitempty" yaml:"silent,omitempty"`
	// Outdated are the volumes that have a replica on a node that does not answer, as far as the state
	// that stays knows. That replica may be newer than the one that will serve, and is overwritten.
	Outdated []string `json:"outdated,omitempty" yaml:"outdated,omitempty"`
	// Reserved are the volumes that have persistent registrations in the state that stays.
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
	Reservations string `json:"reservations,omitempty"`
	// DetachDisks takes their disks from all hosts that are not nodes.
	DetachDisks bool `json:"detach_disks,omitempty"`
}

// Validate returns an *Error if an option has an invalid value.
func (o RollbackOptions) Validate() error {
	switch o.Reservations {
	case "", ReservationsKeep, ReservationsRevoke:
		return nil
	}
	return Errorf(CodeUsage, "the same command with --reservations keep or --reservations revoke",
		"invalid value %q for reservations: must be keep or revoke", o.Reservations)
}

// Revokes reports whether persistent registrations are revoked, in a restore or in a forced quorum.
func (o RollbackOptions) Revokes(restore bool) bool {
	return o.Reservations == ReservationsRevoke || o.Reservations == "" && restore
}

// Names are the lost nodes with commas between, as a script repeats them; none, if all
// members answer and cannot go on all the same.
func (p ForcePlan) Names() string {
	if len(p.Lost) == 0 {
		return "none"
	}
	return strings.Join(p.Lost, ",")
}

// Force makes the asked node's state that of the cluster. Lost repeats the plan's;
// Confirm is the word absolutely, or ForcePlan.Names.
type Force struct {
	Lost     []string `json:"lost"`
	Confirm  string   `json:"confirm"`
	Operator string   `json:"operator"`
	Reason   string   `json:"reason"`
	RollbackOptions
}
