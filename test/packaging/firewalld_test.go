package packaging

import (
	"encoding/xml"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestFirewalldServiceHasThePortsOfTheManual(t *testing.T) {
	t.Parallel()
	var service struct {
		Ports []struct {
			Protocol string `xml:"protocol,attr"`
			Port     string `xml:"port,attr"`
		} `xml:"port"`
	}
	if err := xml.Unmarshal([]byte(must(t, "cat packaging/firewalld.xml")), &service); err != nil {
		t.Fatal(err)
	}
	var got, want []string
	for _, p := range service.Ports {
		got = append(got, p.Port+"/"+p.Protocol)
	}
	rows := regexp.MustCompile(`(?m)^\| (\d+) ([a-z, ]+) \|`)
	for _, row := range rows.FindAllStringSubmatch(must(t, "cat docs/manual/requirements.md"), -1) {
		for protocol := range strings.SplitSeq(row[2], ", ") {
			want = append(want, row[1]+"/"+protocol)
		}
	}
	slices.Sort(got)
	slices.Sort(want)
	if len(want) == 0 || !slices.Equal(got, want) {
		t.Errorf("the service opens %v, but the manual lists %v", got, want)
	}
}
