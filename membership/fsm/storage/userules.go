package storage

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithUses is the first cluster format in which Apply enforces all rules of the table of uses,
// retires the numbers of deleted LUNs, and stores LUN.Shared.
const FormatWithUses = 4

// Operation is a change that can harm the users of a volume.
type Operation int

// The operations that the table of uses decides.
const (
	OpDelete Operation = iota
	OpRename
	OpRollBack
	OpPromoteOutdated   // force-promote a replica that is missing writes
	OpExport            // create a LUN
	OpAttachExclusively // attach the volume as a disk that is not shared
	OpAttachByToken     // attach the volume on the authority of a host's or a tenant's token
	OpAdopt             // make the volume a managed filesystem
	OpReplace           // give the identity of the volume to a restored volume
	numOperations
)

// String returns the name of the operation in errors.
func (op Operation) String() string {
	return [numOperations]string{"remove volume", "rename volume", opRollBack, "force-promote volume", "create lun",
		opAttach, opAttach, "adopt volume", opReplace}[op]
}

type verdict int

const (
	verdictAllow verdict = iota + 1 // the zero value is a missing rule
	verdictWarn
	verdictRefuse
)

// useRule decides what one kind of user means for one operation.
type useRule struct {
	verdict verdict
	// when limits the verdict to some users. All other users allow the operation.
	when func(Use) bool
	// since is the first cluster format in which Apply enforces a refusal. In earlier formats, the
	// leader enforces it with Precheck.
	since uint32
	// why and next replace Use.String and Use.Next. USE stands for the former, and USER for Use.Name.
	why, next string
}

var allowed = useRule{verdict: verdictAllow}

func isNeeded(u Use) bool     { return !u.Idle }
func isRunning(u Use) bool    { return u.Running }
func isByName(u Use) bool     { return u.ByName }
func isExclusive(u Use) bool  { return !u.Shared }
func isOnlyWriter(u Use) bool { return !u.Shared && !u.ReadOnly }

// rollBackRules are the rules for the operations that put older data under the identity of a volume.
var rollBackRules = [numUseKinds]useRule{
	UsedByFilesystem: allowed, // its hosts refuse until they have unmounted it
	UsedByService:    {verdict: verdictRefuse, when: isNeeded, since: FormatWithUses},
	UsedByHost:       {verdict: verdictRefuse},
	UsedByLUN:        allowed, // its sessions refuse
	UsedBySession:    {verdict: verdictRefuse},
	UsedByClone:      allowed, // the snapshot does not change
}

// useRules is the table of uses (SAFETY §4.14). It has a rule for every operation and kind of user.
// Sessions are not in the cluster state, so only the leader enforces their rules.
var useRules = [numOperations][numUseKinds]useRule{
	OpDelete: {
		UsedByFilesystem: {verdict: verdictRefuse, when: isNeeded, since: FormatWithUses, next: "run clusteradm fs remove USER"},
		UsedByService: {verdict: verdictRefuse, since: FormatWithUses,
			next: "run clusteradm service stop USER; clusteradm service remove USER"},
		UsedByHost:    {verdict: verdictRefuse},
		UsedByLUN:     {verdict: verdictRefuse},
		UsedBySession: allowed, // its LUN refuses
		UsedByClone:   {verdict: verdictRefuse},
	},
	OpRename: {
		UsedByFilesystem: {verdict: verdictRefuse, since: FormatWithUses, why: "USE, whose hosts attach and mount it by its name"},
		UsedByService: {verdict: verdictRefuse, when: isByName, next: "run clusteradm service show USER",
			why: "service USER refers to a volume by this name; remove the service, rename the volume, and add the service again"},
		UsedByHost:    {verdict: verdictRefuse, why: "USE, which logs in and mounts it by its name"},
		UsedByLUN:     allowed,
		UsedBySession: allowed,
		UsedByClone:   allowed,
	},
	OpRollBack: rollBackRules,
	OpReplace:  rollBackRules,
	OpPromoteOutdated: {
		UsedByFilesystem: allowed, // its hosts refuse until they have unmounted it
		UsedByService:    {verdict: verdictRefuse, when: isRunning, since: FormatWithUses},
		UsedByHost:       {verdict: verdictRefuse, since: FormatWithUses},
		UsedByLUN:        allowed, // its sessions refuse
		UsedBySession:    {verdict: verdictRefuse, next: "log that host out"},
		UsedByClone:      allowed,
	},
	OpExport: {
		UsedByFilesystem: {verdict: verdictWarn, when: isNeeded},
		UsedByService: {verdict: verdictRefuse, when: isExclusive, since: FormatWithUses,
			why: "service USER needs exclusive access to the volume", next: "run clusteradm service show USER"},
		UsedByHost:    {verdict: verdictRefuse, when: isExclusive},
		UsedByLUN:     {verdict: verdictWarn, when: isOnlyWriter}, // a cluster filesystem needs several writers
		UsedBySession: allowed,                                    // its LUN warns
		UsedByClone:   allowed,
	},
	OpAttachExclusively: {
		UsedByFilesystem: allowed, // a host formats the volume this way
		UsedByService:    allowed, // the service attaches the volume this way
		UsedByHost:       allowed, // checkOthers decides, because a host may be fenced or may be joined
		UsedByLUN:        {verdict: verdictRefuse, why: "USE, where other initiators may be using it"},
		UsedBySession:    allowed, // its LUN refuses
		UsedByClone:      allowed,
	},
	OpAttachByToken: {
		UsedByFilesystem: allowed, // the token's list of volumes decides
		UsedByService:    {verdict: verdictRefuse},
		UsedByHost:       allowed, // checkOthers decides
		UsedByLUN:        {verdict: verdictRefuse},
		UsedBySession:    allowed, // its LUN refuses
		UsedByClone:      allowed,
	},
	OpAdopt: { // an adoption changes only a setting, so the leader enforces these rules
		UsedByFilesystem: allowed, // the filesystem's own record decides whether the request is a repetition
		UsedByService:    {verdict: verdictRefuse, next: "run clusteradm service show USER"},
		UsedByHost:       {verdict: verdictRefuse},
		UsedByLUN:        {verdict: verdictRefuse},
		UsedBySession:    allowed, // its LUN refuses
		UsedByClone:      allowed,
	},
}

// Objection explains why a user refuses an operation, or causes a warning.
type Objection struct {
	Why, Next string
}

// objections returns the objections of the outermost kind of user that has the given verdict.
func (us Uses) objections(op Operation, v verdict) (out []Objection) {
	for kind, rule := range useRules[op] {
		for _, u := range us {
			if u.Kind != UseKind(kind) || rule.verdict != v || rule.when != nil && !rule.when(u) {
				continue
			}
			fill := strings.NewReplacer("USER", u.Name, "USE", u.String()).Replace
			next := strings.ReplaceAll(rule.next, "USER", advice.Quote(u.Name))
			if u.Silent { // such a host cannot be logged out
				next = ""
			}
			out = append(out, Objection{Why: fill(cmp.Or(rule.why, "USE")), Next: cmp.Or(next, u.Next)})
		}
		if out != nil {
			break
		}
	}
	return out
}

// Obstacles returns the objections of the users that refuse op. It returns only those of the
// outermost kind, because ending these uses may also end the others.
func (us Uses) Obstacles(op Operation) []Objection { return us.objections(op, verdictRefuse) }

// Warnings is like Obstacles for the users that allow op, but may be harmed by it.
func (us Uses) Warnings(op Operation) []Objection { return us.objections(op, verdictWarn) }

// Permit returns an error if one of the users refuses op on the named volume.
func (us Uses) Permit(op Operation, volume string) error {
	all := us.Obstacles(op)
	if len(all) == 0 {
		return nil
	}
	return &fsm.Error{Kind: fsm.KindRefused, Reason: fsm.ReasonAttached, Op: op.String(), Object: volume,
		Why: all[0].Why, Next: all[0].Next}
}

// format returns the active cluster format.
func (m *Machine) format() uint32 {
	if in, ok := m.members.(formats); ok {
		return in.Format()
	}
	return 1
}

// ruleSet selects the rules that Apply enforces in the active cluster format, or the other rules.
type ruleSet bool

const (
	appliedRules ruleSet = true
	leaderRules  ruleSet = false
)

// permit is Uses.Permit for the rules in one set.
func (m *Machine) permit(set ruleSet, op Operation, v *Volume, uses Uses) error {
	format := m.format()
	return uses.Without(func(u Use) bool { return ruleSet(useRules[op][u.Kind].since <= format) != set }).Permit(op, v.Name)
}

// enforce returns an error if a user of v refuses op in the active cluster format.
func (m *Machine) enforce(op Operation, v *Volume) error {
	return m.permit(appliedRules, op, v, m.Uses(v.Config.UUID))
}

// Precheck enforces the rules for op that Apply cannot enforce yet, because nodes of the active
// cluster format do not know them. The leader calls it inside fsm.FSM.View before it proposes op.
func (m *Machine) Precheck(op Operation, v *Volume) error {
	return m.permit(leaderRules, op, v, m.Uses(v.Config.UUID))
}

// PrecheckRename is Precheck for a rename, which also concerns the users that claim the new name.
func (m *Machine) PrecheckRename(v *Volume, to string) error {
	return m.permitRename(leaderRules, v, to)
}

func (m *Machine) permitRename(set ruleSet, v *Volume, to string) error {
	// After "volume undelete --as", a volume may take the name of its filesystem again.
	isNamesake := func(u Use) bool { return u.Kind == UsedByFilesystem && u.Name == to }
	uses, claims := m.Uses(v.Config.UUID), m.outsideUses("", to)
	if err := m.permit(set, OpRename, v, uses.Without(isNamesake)); err != nil {
		return err
	}
	if slices.ContainsFunc(claims, isNamesake) && !slices.ContainsFunc(uses, isNamesake) &&
		ruleSet(m.format() >= FormatWithUses) == set {
		return &fsm.Error{Kind: fsm.KindExists, Op: OpRename.String(), Object: v.Name,
			Why:  "the name " + to + " is reserved for the volume of the filesystem " + to,
			Next: "run " + advice.Run("fs show %s", to)}
	}
	return m.permit(set, OpRename, &Volume{Name: v.Name + " to " + to}, claims.Without(isNamesake))
}
