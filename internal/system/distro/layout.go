package distro

// Layout has the paths and names that the packages of a family use.
type Layout struct {
	Name string // Name is the family's name in messages.

	MySQLConfig    string // MySQLConfig is the main option file of MariaDB and MySQL.
	MySQLConfigDir string // MySQLConfigDir has the other option files.
	ApacheConfig   string // ApacheConfig is the main configuration file of Apache.
	SambaUnit      string // SambaUnit is the systemd unit of smbd.
	TomcatUnit     string // TomcatUnit is the systemd unit of Tomcat.
	TomcatBase     string // TomcatBase is Tomcat's CATALINA_BASE.
	RPCBindUser    string // RPCBindUser is the account without which rpcbind does not start.

	// MultipathSetup is the command that creates /etc/multipath.conf. It is empty if multipathd runs
	// without that file.
	MultipathSetup string
}

// Layout returns the paths and names of the family. Those of RHEL come from the source packages of
// RHEL 9.
func (f Family) Layout() Layout {
	if f == RHEL {
		return Layout{
			Name:        "RHEL",
			MySQLConfig: "/etc/my.cnf", MySQLConfigDir: "/etc/my.cnf.d",
			ApacheConfig: "/etc/httpd/conf/httpd.conf",
			SambaUnit:    "smb.service",
			TomcatUnit:   "tomcat.service", TomcatBase: "/usr/share/tomcat",
			RPCBindUser:    "rpc",
			MultipathSetup: "mpathconf --enable --with_multipathd y",
		}
	}
	return Layout{
		Name:        "Debian",
		MySQLConfig: "/etc/mysql/my.cnf", MySQLConfigDir: "/etc/mysql",
		ApacheConfig: "/etc/apache2/apache2.conf",
		SambaUnit:    "smbd.service",
		TomcatUnit:   "tomcat10.service", TomcatBase: "/var/lib/tomcat10",
		RPCBindUser: "_rpc",
	}
}

// LibraryPatterns returns the glob patterns that find a file below the library directory of any
// family and architecture. They are relative to /usr.
func LibraryPatterns(file string) []string { return []string{"lib/*/" + file, "lib64/" + file} }
