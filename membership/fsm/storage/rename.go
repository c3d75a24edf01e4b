package storage

import (
	"cmp"
	"errors"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithRename is the first cluster format in which a volume can be renamed.
const FormatWithRename = 3

// VolumeRename changes the name of a volume from From to To. LUNs, reservations and the tokens of
// hosts refer to the volume by its UUID, so they follow. The command is refused while a user
// refers to the volume by its name. Repeating it has no effect. Value: Volume.
type VolumeRename struct {
	UUID string `json:"uuid"`
	From string `json:"from"`
	To   string `json:"to"`
}

// FSMKind implements fsm.Command.
func (VolumeRename) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindVolumeRename, 1 }

// Validate implements fsm.Validator.
func (c *VolumeRename) Validate() error {
	err := validName("volume", c.To)
	if bad, ok := errors.AsType[*fsm.Error](err); ok && bad.Next != "" {
		bad.Next = "run " + advice.Run("volume rename %s %s", c.From, fsm.PlainName(c.To))
	}
	return err
}

// ProductID returns the product identification of the volume in INQUIRY data, which a rename does
// not change.
func (v *Volume) ProductID() string {
	id := v.Identity.Product + cmp.Or(v.Identity.Name, v.Name)
	return id[:min(len(id), 16)]
}

// checkRename returns an error if v cannot be renamed as c requests.
func (m *Machine) checkRename(v *Volume, c *VolumeRename) error {
	refuse := func(kind fsm.ErrKind, why, next string) error {
		return &fsm.Error{Kind: kind, Op: "rename volume", Object: c.From, Why: why, Next: next}
	}
	if v.Name != c.From {
		return refuse(fsm.KindConflict, "the volume has just been renamed to "+v.Name, "run clusteradm volume list")
	}
	if err := v.CheckNotHidden(OpRename.String()); err != nil {
		return err
	}
	if v.State != Ready {
		return refuse(fsm.KindConflict, "the volume is "+string(v.State), "run "+advice.Run("volume show %s", v.Name))
	}
	if m.s.VolumeByName(c.To) != nil {
		return refuse(fsm.KindExists, "volume "+c.To+" already exists", "run "+advice.Run("volume show %s", c.To))
	}
	if err := CheckOwnedName(c.To, v.Owner); err != nil {
		return refuse(fsm.KindInvalid, err.Error(), "")
	}
	return m.permitRename(appliedRules, v, c.To)
}

func (m *Machine) volumeRename(index uint64, c *VolumeRename) (any, error) {
	v, err := m.volume("rename volume", c.UUID)
	if err != nil {
		return nil, err
	}
	if v.Name == c.To {
		return v.Clone(), nil
	}
	if err := m.checkRename(v, c); err != nil {
		return nil, err
	}
	if m.format() >= FormatWithReplace {
		v.FormerName = v.Name
	}
	v.setName(index, c.To)
	return v.Clone(), nil
}

// setName changes the name of v, and keeps its ProductID.
func (v *Volume) setName(index uint64, name string) {
	v.Identity.Name = cmp.Or(v.Identity.Name, v.Name)
	if v.Identity.Name == name {
		v.Identity.Name = ""
	}
	v.Name, v.Changed = name, index
}
