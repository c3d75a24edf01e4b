package rgmanager

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/system/distro"
)

func TestPathsFollowTheDistribution(t *testing.T) {
	t.Parallel()
	c := parse(t, "cluster.conf", []byte(`<cluster name="c" config_version="1">
<clusternodes><clusternode name="n1" nodeid="1"/></clusternodes>
<rm><service name="s">
<mysql name="a" config_file="/etc/my.cnf"/><mysql name="b" config_file="/srv/my.cnf"/>
<apache name="c"/><samba name="d"/><tomcat-6 name="e"/>
</service></rm></cluster>`))
	for family, values := range map[distro.Family]string{
		distro.Debian: "/etc/mysql/my.cnf /srv/my.cnf /etc/apache2/apache2.conf smbd.service tomcat10.service",
		distro.RHEL:   "/etc/my.cnf /srv/my.cnf /etc/httpd/conf/httpd.conf smb.service tomcat.service",
	} {
		services, notes := readFor(family, c, false)
		for value := range strings.FieldsSeq(values) {
			if !strings.Contains(fmt.Sprint(services), ":"+value) {
				t.Errorf("%s: no parameter is %s: %v", family, value, services)
			}
		}
		if strings.Contains(fmt.Sprint(notes), "Debian") != (family == distro.Debian) {
			t.Errorf("%s: notes: %v", family, notes)
		}
	}
}
