package storage

import (
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// The limits of a volume's labels.
const (
	MaxLabels     = 32
	MaxLabelKey   = 128  // bytes
	MaxLabelValue = 253  // bytes, which is the longest name of a Kubernetes object
	MaxLabelBytes = 2048 // all keys and values together
)

// A label contains none of the characters that a selector uses.
var (
	labelKey   = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9._/-]*[A-Za-z0-9])?$`)
	labelValue = regexp.MustCompile(`^[A-Za-z0-9._/:@+-]*$`)
)

func checkLabelKey(key string) error {
	if len(key) > MaxLabelKey || !labelKey.MatchString(key) {
		return fmt.Errorf("invalid label key %.140q: must be 1 to %d letters and digits, with . _ / and - between them",
			key, MaxLabelKey)
	}
	return nil
}

// CheckLabels returns an error if a volume cannot have these labels.
func CheckLabels(labels map[string]string) error {
	if len(labels) > MaxLabels {
		return fmt.Errorf("too many labels: %d, but the limit per volume is %d", len(labels), MaxLabels)
	}
	total := 0
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		if err := checkLabelKey(key); err != nil {
			return err
		}
		if value := labels[key]; len(value) > MaxLabelValue || !labelValue.MatchString(value) {
			return fmt.Errorf("invalid value of label %s: must be at most %d letters, digits and . _ / : @ + -",
				key, MaxLabelValue)
		}
		total += len(key) + len(labels[key])
	}
	if total > MaxLabelBytes {
		return fmt.Errorf("labels too long: %d bytes, but the limit per volume is %d", total, MaxLabelBytes)
	}
	return nil
}

// VolumeLabels sets and removes labels of a volume, and keeps its other labels. Value: Volume.
type VolumeLabels struct {
	UUID   string            `json:"uuid"`
	Set    map[string]string `json:"set,omitempty"`
	Remove []string          `json:"remove,omitempty"`
}

// FSMKind implements fsm.Command.
func (VolumeLabels) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindVolumeLabels, 1 }

// Validate implements fsm.Validator.
func (c *VolumeLabels) Validate() error {
	if len(c.Set)+len(c.Remove) == 0 || len(c.Remove) > MaxLabels {
		return fmt.Errorf("change labels: specify a label to set, or 1 to %d labels to remove", MaxLabels)
	}
	for _, key := range c.Remove {
		if err := checkLabelKey(key); err != nil {
			return err
		}
		if _, both := c.Set[key]; both {
			return fmt.Errorf("label %s cannot be both set and removed", key)
		}
	}
	return CheckLabels(c.Set)
}

func (m *Machine) volumeLabels(index uint64, c *VolumeLabels) (any, error) {
	const op = "label volume"
	v, err := m.volume(op, c.UUID)
	if err != nil {
		return nil, err
	}
	labels := map[string]string{}
	maps.Copy(labels, v.Labels)
	maps.Copy(labels, c.Set)
	for _, key := range c.Remove {
		delete(labels, key)
	}
	if err := CheckLabels(labels); err != nil {
		return nil, &fsm.Error{Kind: fsm.KindInvalid, Op: op, Object: v.Name, Why: err.Error(),
			Next: "run " + advice.Run("volume label %s --remove KEY", v.Name)}
	}
	if len(labels) == 0 {
		labels = nil // as after a snapshot
	}
	if !maps.Equal(labels, v.Labels) {
		v.Labels = labels
		m.revise(index, v)
	}
	return v.Clone(), nil
}
