package verbs

import (
	"errors"

	"github.com/spf13/cobra"
)

// identityFlags adds the flags with which a new volume takes over the identity of another target's LUN.
func identityFlags(c *cobra.Command, wwid, serial *string) {
	c.Flags().Var((*nonEmptyFlag)(wwid), "wwid",
		"give the new volume the WWID that it had under LIO or tgt, such as 36001405… or naa.6001405…")
	c.Flags().Var((*nonEmptyFlag)(serial), "serial", "give the new volume the serial number that it had under LIO or tgt")
}

// nonEmptyFlag is a string flag that refuses an empty value, such as an unset shell variable.
type nonEmptyFlag string

func (f *nonEmptyFlag) String() string { return string(*f) }
func (f *nonEmptyFlag) Type() string   { return "string" }

func (f *nonEmptyFlag) Set(value string) error {
	if value == "" {
		return errors.New("must not be empty")
	}
	*f = nonEmptyFlag(value)
	return nil
}
