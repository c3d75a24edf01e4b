package service

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// format is the cluster format that introduced this state machine.
const format = 2

// These are the command kinds of state machine 6. Append only.
const (
	kindDefine uint16 = iota + 1
	kindRemove
	kindWish
	kindPlace
	kindStop
	kindReport
	kindLapse
	kindRelease
	kindStandby
	kindSeal
	kindShareChange
	kindShareSnapshots
	kindRecordDatabase
)

// Define creates a service or changes its configuration. Unless Live is set, the service must have
// no owner. Repeating the last Define has no effect. Value: Service.
type Define struct {
	Request  string `json:"request"`
	Spec     Spec   `json:"spec"`
	Version  uint64 `json:"version,omitempty"` // the version to replace; 0 creates the service
	Disabled bool   `json:"disabled,omitempty"`
	// Live allows the change while the service has an owner, which then restarts the changed resources.
	Live bool `json:"live,omitempty"`
	// RecordsDatabases begins a record for each database resource that the command adds.
	RecordsDatabases bool `json:"records_databases,omitempty"`
	// Series has, by database resource, the release series that an operator has set.
	Series map[string]string `json:"series,omitempty"`
	// Databases has, by database resource, the records that the service had in a lost cluster. They apply
	// to the resources that the command adds.
	Databases map[string]Database `json:"databases,omitempty"`
	// Revertible restores the configuration of a started service if the new resources do not start.
	Revertible bool `json:"revertible,omitempty"`
}

// Remove deletes a service that has no owner. It has no effect if the service does not exist.
// Value: nil.
type Remove struct {
	Name string `json:"name"`
}

// Wish changes the desired state of a service at an operator's request. Nil fields are left
// unchanged. Value: Service.
type Wish struct {
	Name     string  `json:"name"`
	Disabled *bool   `json:"disabled,omitempty"` // false also clears the service's failures
	Frozen   *bool   `json:"frozen,omitempty"`
	To       *string `json:"to,omitempty"`
}

// Place makes a node the owner of a service, provided that the service has no owner and Seq is its
// last ownership number. Value: Service.
type Place struct {
	Name        string    `json:"name"`
	Seq         uint64    `json:"seq"`
	Node        string    `json:"node"`
	Incarnation uint64    `json:"incarnation"`
	Now         time.Time `json:"now"`
	// NextSeq is the first ownership number that was unused when the leader planned the placement. If it
	// is set, a conflict with that or a later ownership refuses the command. It needs FormatWithPlacementCheck.
	NextSeq uint64 `json:"next_seq,omitempty"`
}

// Stop requests that the owner with ownership number Seq stop the service. To is the node on which
// the service starts next, if possible. Stop has no effect if that ownership has already ended.
// Value: nil.
type Stop struct {
	Name    string `json:"name"`
	Seq     uint64 `json:"seq"`
	Why     string `json:"why"`
	To      string `json:"to,omitempty"`
	Disable bool   `json:"disable,omitempty"` // also disable the service
}

// Report updates the phase of a service's owner. It applies only if it has the current ownership
// number and the incarnation in which the node became the owner. Any other report is stale and has
// no effect. Value: nil.
type Report struct {
	Name        string `json:"name"`
	Seq         uint64 `json:"seq"`
	Node        string `json:"node"`
	Incarnation uint64 `json:"incarnation"`
	Phase       Phase  `json:"phase"`
	// Failure is the cause of the phase. Its node and time are taken from the report.
	Failure *Failure  `json:"failure,omitempty"`
	Now     time.Time `json:"now"`
	// Applied is the Service.Version of an edit that the owner has applied.
	Applied uint64 `json:"applied,omitempty"`
}

// Lapse records that the lease of a node and the following KillTime have expired, so the node has
// killed its services. It is for a node that was fenced by a method other than power fencing.
// Value: nil.
type Lapse struct {
	Node        string `json:"node"`
	Incarnation uint64 `json:"incarnation"`
}

// Release records an operator's manual confirmation that no part of a service runs on its owner.
// The cluster cannot verify this. Value: nil.
type Release struct {
	Name   string `json:"name"`
	Seq    uint64 `json:"seq"`
	By     string `json:"by"`
	Reason string `json:"reason"`
}

// Standby excludes a node from service placement, or includes it again. Value: nil.
type Standby struct {
	Node string `json:"node"`
	On   bool   `json:"on"`
}

// FSMKind implements fsm.Command.
func (c Define) FSMKind() (fsm.ID, uint16, uint32) {
	if c.RecordsDatabases || len(c.Series) > 0 || len(c.Databases) > 0 || c.Revertible {
		return fsm.Service, kindDefine, 3
	}
	return fsm.Service, kindDefine, version(c.Live || c.Spec.NeedsEditFormat())
}
func (Remove) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Service, kindRemove, 1 }
func (Wish) FSMKind() (fsm.ID, uint16, uint32)   { return fsm.Service, kindWish, 1 }
func (c Place) FSMKind() (fsm.ID, uint16, uint32) {
	return fsm.Service, kindPlace, version(c.NextSeq != 0)
}
func (Stop) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Service, kindStop, 1 }
func (c Report) FSMKind() (fsm.ID, uint16, uint32) {
	return fsm.Service, kindReport, version(c.Applied != 0)
}
func (Lapse) FSMKind() (fsm.ID, uint16, uint32)   { return fsm.Service, kindLapse, 1 }
func (Release) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Service, kindRelease, 1 }
func (Standby) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Service, kindStandby, 1 }

// version returns the payload version of a command: 2 if it uses a field of that version.
func version(usesNewField bool) uint32 {
	if usesNewField {
		return 2
	}
	return 1
}

// Kinds implements fsm.Machine.
func (*Machine) Kinds() []fsm.Kind {
	row := func(n uint16, name string, mk func() any) fsm.Kind {
		return fsm.Kind{Number: n, Name: name, Since: format, MaxVersion: 1, New: mk}
	}
	extended := func(k fsm.Kind) fsm.Kind {
		k.MaxVersion, k.Later = 2, []uint32{FormatWithEdits}
		return k
	}
	return []fsm.Kind{
		{Number: kindDefine, Name: "service-define", Since: format, MaxVersion: 3,
			Later: []uint32{FormatWithEdits, FormatWithDatabases}, New: func() any { return new(Define) }},
		row(kindRemove, "service-remove", func() any { return new(Remove) }),
		row(kindWish, "service-wish", func() any { return new(Wish) }),
		{Number: kindPlace, Name: "service-place", Since: format, MaxVersion: 2,
			Later: []uint32{FormatWithPlacementCheck}, New: func() any { return new(Place) }},
		row(kindStop, "service-stop", func() any { return new(Stop) }),
		extended(row(kindReport, "service-report", func() any { return new(Report) })),
		row(kindLapse, "service-lapse", func() any { return new(Lapse) }),
		row(kindRelease, "service-release", func() any { return new(Release) }),
		row(kindStandby, "service-standby", func() any { return new(Standby) }),
		{Number: kindSeal, Name: "service-seal",
			Since: FormatWithSecrets, MaxVersion: 1, New: func() any { return new(Seal) }},
		{Number: kindShareChange, Name: "share-change",
			Since: FormatWithShares, MaxVersion: 2, Later: []uint32{FormatWithShareAccess}, New: func() any { return new(ShareChange) }},
		{Number: kindShareSnapshots, Name: "share-snapshots",
			Since: FormatWithShares, MaxVersion: 1, New: func() any { return new(ShareSnapshots) }},
		{Number: kindRecordDatabase, Name: "service-database",
			Since: FormatWithDatabases, MaxVersion: 1, New: func() any { return new(RecordDatabase) }},
	}
}

// names matches valid service and resource names, which are used in the names of files and cgroups.
var names = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,63}$`)

const (
	maxDepth = 8
	// MaxWhy is the maximum length of a reason in the Raft log, in bytes.
	MaxWhy = 500
)

// Short truncates a reason to at most MaxWhy bytes. It drops an incomplete UTF-8 character, because
// encoding would replace that with a longer sequence.
func Short(why string) string { return strings.ToValidUTF8(why[:min(len(why), MaxWhy)], "") }

// Validate implements fsm.Validator.
func (c *Define) Validate() error { return cmp.Or(c.ValidateOpen(), c.Spec.validateSealed()) }

// ValidateOpen is Validate for a command whose secret parameters have not been sealed yet.
func (c *Define) ValidateOpen() error {
	s := &c.Spec
	switch {
	case !names.MatchString(s.Name):
		return fmt.Errorf("invalid service name %q: must be 1 to 64 letters, digits, '-', '_' and '.', "+
			"and start with a letter or digit", s.Name)
	case c.Request == "":
		return fmt.Errorf("service %s: request ID is missing", s.Name)
	case len(s.Resources) == 0:
		return fmt.Errorf("service %s has no resources", s.Name)
	case s.MaxRestarts < 0 || s.MaxRestarts > MaxRestarts || s.Window < 0:
		return fmt.Errorf("service %s: max_restarts must be between 0 and %d, and window must not be negative",
			s.Name, MaxRestarts)
	case s.Depend == s.Name:
		return fmt.Errorf("service %s depends on itself", s.Name)
	}
	switch s.Recovery {
	case "", Restart, Relocate, Disable, RestartDisable:
	default:
		return fmt.Errorf("service %s: invalid recovery %q: must be restart, relocate, disable or restart-disable",
			s.Name, s.Recovery)
	}
	for n, p := range s.Domain.Nodes {
		if n == "" || p < 0 || p > 100 {
			return fmt.Errorf("service %s: node %q has invalid priority %d: must be between 0 and 100", s.Name, n, p)
		}
	}
	if s.Domain.Restricted && len(s.Domain.Nodes) == 0 {
		return fmt.Errorf("service %s cannot run on any node, because its restricted failover domain is empty", s.Name)
	}
	return cmp.Or(check(s.Name, s.Resources, map[string]bool{}, maxDepth), s.validateLimits(), c.validateDatabases())
}

func check(service string, rs []Resource, seen map[string]bool, depth int) error {
	if depth == 0 {
		return fmt.Errorf("service %s: resources are nested more than %d levels deep", service, maxDepth)
	}
	for i := range rs {
		r := &rs[i]
		switch {
		case r.Type == "":
			return fmt.Errorf("service %s: resource %q has no type", service, r.Name)
		case !names.MatchString(r.Name):
			return fmt.Errorf("service %s: invalid resource name %q: must be 1 to 64 letters, digits, '-', "+
				"'_' and '.', and start with a letter or digit", service, r.Name)
		case seen[r.Name]:
			return fmt.Errorf("service %s: resource name %s is used twice", service, r.Name)
		}
		seen[r.Name] = true
		if err := check(service, r.Children, seen, depth-1); err != nil {
			return err
		}
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *Place) Validate() error {
	if c.Name == "" || c.Node == "" || c.Incarnation == 0 || c.Now.IsZero() {
		return errors.New("place service: name, node, incarnation and time are required")
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *Stop) Validate() error {
	if c.Name == "" || c.Seq == 0 || c.Why == "" || len(c.Why) > MaxWhy {
		return fmt.Errorf("stop service %s: the ownership number and a reason of at most %d bytes are required",
			c.Name, MaxWhy)
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *Report) Validate() error {
	switch c.Phase {
	case Started, Failed, Stuck, Stopped:
	default:
		return fmt.Errorf("report state of service %s: invalid phase %q", c.Name, c.Phase)
	}
	switch {
	case c.Name == "" || c.Node == "" || c.Seq == 0 || c.Incarnation == 0 || c.Now.IsZero():
		return fmt.Errorf("report state of service %s: node, incarnation, ownership number and time are required", c.Name)
	case c.Failure != nil && len(c.Failure.Why) > MaxWhy:
		return fmt.Errorf("report state of service %s: the reason has %d bytes, but the limit is %d",
			c.Name, len(c.Failure.Why), MaxWhy)
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *Release) Validate() error {
	if c.By == "" || c.Reason == "" || c.Seq == 0 {
		return fmt.Errorf("release service %s: the ownership number, the operator's name and a reason are required", c.Name)
	}
	return nil
}
