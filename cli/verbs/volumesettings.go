package verbs

import (
	"context"
	"encoding/json"
	"reflect"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

// settingKey returns the name of a field of api.VolumeSettings in JSON and on the command line.
func settingKey(field reflect.StructField) string {
	key, _, _ := strings.Cut(field.Tag.Get("json"), ",")
	return key
}

func settingKeys() (keys []string) {
	for field := range reflect.TypeFor[api.VolumeSettings]().Fields() {
		keys = append(keys, settingKey(field))
	}
	return keys
}

func (a *app) volumeSetCmd() *cobra.Command {
	c := a.verb("set NAME KEY=VALUE...", "Change settings of a volume", func(ctx context.Context, args []string) error {
		q, err := parseVolumeSettings(args[1:])
		if err != nil {
			return err
		}
		v, err := call(ctx, a, api.RouteSetVolumeSettings, withName(args[0], q))
		if err != nil {
			return err
		}
		return printOne(a, v, volumeView(v))
	})
	c.Args = func(c *cobra.Command, args []string) error {
		return argsOf("set NAME KEY=VALUE")(c, args[:min(len(args), 2)])
	}
	c.Long = `Change settings of a volume, and keep its other settings. Each VALUE is JSON, and
0, false or {} restores the default. "volume show" prints the settings that differ
from their defaults. These are the keys:

  ` + strings.Join(settingKeys(), "\n  ")
	c.Example = "  clusteradm volume set v1 write_through=true"
	return c
}

// parseVolumeSettings parses arguments of the form KEY=VALUE. The server checks the ranges of the values.
func parseVolumeSettings(args []string) (q api.VolumeSettings, err error) {
	const help = "clusteradm volume set --help"
	keys := settingKeys()
	for _, arg := range args {
		key, value, _ := strings.Cut(arg, "=")
		i := slices.Index(keys, key)
		if i < 0 {
			return q, usagef(help, "volume set: unknown setting %q: must be one of %s", key, strings.Join(keys, ", "))
		}
		field := reflect.ValueOf(&q).Elem().Field(i)
		if !field.IsNil() {
			return q, usagef(help, "volume set: %s is given twice", key)
		}
		decoder := json.NewDecoder(strings.NewReader(value))
		decoder.DisallowUnknownFields() // a misspelled limit would otherwise remove all limits
		if !json.Valid([]byte(value)) || decoder.Decode(field.Addr().Interface()) != nil || field.IsNil() {
			return q, usagef(help, "volume set: invalid value %q for %s: must be JSON like %s", value, key,
				compactJSON(reflect.Zero(field.Type().Elem())))
		}
	}
	return q, nil
}

// settingsCell formats the settings of a volume as arguments of "volume set".
func settingsCell(v api.Volume) string {
	if v.Settings == nil {
		return dash("")
	}
	var parts []string
	for field, value := range reflect.ValueOf(*v.Settings).Fields() {
		if !value.IsNil() {
			parts = append(parts, settingKey(field)+"="+compactJSON(value))
		}
	}
	return strings.Join(parts, " ")
}

func compactJSON(value reflect.Value) string {
	text, _ := json.Marshal(value.Interface()) // every setting has a JSON form
	return string(text)
}
