package mysql_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/fencetest"
)

func TestFenceMutants_Torture(t *testing.T) {
	guards := append(fencetest.SQLEngineGuards("INTERVAL 1 DAY"),
		fencetest.Guard{Mutants: "queuebox_mark/token_2", Statement: "queuebox_mark", Old: "v_row_token = v_token", New: "TRUE"},
		fencetest.Guard{Mutants: "queuebox_mark/lease_2.*", Statement: "queuebox_mark", Old: "v_lease_end > v_now", New: "TRUE"},
	)
	fencetest.SQL(t, func(t *testing.T, rewrite fencetest.Rewrite) {
		t.Helper()
		storagetest.RunFences(t, storagetest.Backend{New: func(t *testing.T, clock bool) *storagetest.Instance {
			t.Helper()
			d := newDatabase(t, clock)
			for _, name := range d.lines(t, "SELECT routine_name FROM information_schema.routines WHERE routine_schema = ? AND routine_type = 'PROCEDURE'", d.name) {
				text := d.rows(t, "SHOW CREATE PROCEDURE "+name)[0]["Create Procedure"]
				if changed := rewrite(name, text); changed != text {
					d.exec(t, "DROP PROCEDURE "+name)
					d.exec(t, changed)
				}
			}
			s, err := mysql.OpenRewritten(d.config, rewrite)
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, s.Close()) })
			d.store = s
			return d.instance(t)
		}})
	}, guards...)
}
