package storagetest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// autocommit is a session without a transaction. Its statements return no rows, and it has no other
// method than Query.
type autocommit struct {
	ClientSession

	t        *testing.T
	sessions *ClientSessions
}

func (s autocommit) Query(sql string, args ...any) ([][]string, error) {
	return nil, s.sessions.Autocommit(s.t, sql, args...)
}

// autocommitSettles settles while a replica applies marks. If a routine's statements committed one
// by one, the replica could remove a mark before the message had changed, and so strand the message.
func autocommitSettles(t *testing.T, e *env) {
	s := autocommit{t: t, sessions: e.in.ClientTx}
	for routine, action := range map[string]storage.Action{
		"complete": storage.ActionComplete, "retry": storage.ActionRetry, "dead_letter": storage.ActionDeadLetter,
	} {
		e.requireAtomicOrRefused(t, func(c storage.Claimed) error {
			_, err := e.callRoutine(s, routine, e.claimArguments(c))
			return err
		})
		e.requireAtomicOrRefused(t, func(c storage.Claimed) error {
			_, err := e.mark(s, t, c, action)
			return err
		})
	}
}

func (e *env) requireAtomicOrRefused(t *testing.T, settle func(storage.Claimed) error) {
	t.Helper()
	const n = 10
	e.enqueueN(t, n)
	claims := e.claimN(t, n)
	if e.caps.Name == "mysql" { // its procedures cannot begin a transaction and also run in a trigger
		e.requireUnchanged(t, func() {
			require.ErrorContains(t, settle(claims[0]), "queuebox: no_transaction: begin a transaction")
		})
		e.complete(t, claims[0])
		return
	}
	results := make(chan error, n)
	go func() {
		for _, c := range claims {
			results <- settle(c)
		}
	}()
	finished := 0
	for settling := true; settling; {
		settling = len(results) < n && !t.Failed()
		finished += len(e.finishMarks(t).Finished)
	}
	for range len(results) {
		require.NoError(t, <-results)
	}
	require.Equal(t, n, finished)
}

func autocommitEnqueues(t *testing.T, e *env) {
	s := autocommit{t: t, sessions: e.in.ClientTx}
	require.NoError(t, e.enqueueInTx(s, t, storage.NewMessage{Payload: []byte("alone")}))
	require.Equal(t, 1, e.ingest(t).Inserted)
	require.Equal(t, "alone", string(e.claimOne(t).Message.Payload))
}
