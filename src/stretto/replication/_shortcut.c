/* The shortcut of a replica: the gate, `place`, `ReplicatedState.append` and `Queries.on_query`.
 * See stretto.replication.shortcut.
 *
 * It keeps no part of the replica's state. It appends to the lists of the log and sets its attributes, as Python does.
 */
#include "_objects.h"

#define MAX_REST 8 /* fields of a reply after its results */

enum Column { ENTRIES, HASHES, SIZES, RESULTS, MACHINE_UNDOS, SESSION_UNDOS, COLUMNS };

/* `shortcut.Preconditions`; its tuple owns the objects. */
typedef struct {
    long long until, until_bytes, limit_ns, clients_from, due_ns, cluster_tag, max_result_bytes, matched;
    PyObject *state, *log, *records, *times, *columns[COLUMNS], *made_events, *execute, *send, *reply, *view, *rest;
    PyObject *read_clock, *admission, *port, *persist, *queries, *query, *relay, *executed_queries;
} Preconditions;

typedef struct {
    PyObject_HEAD
    PyObject *replica, *executing;
    PyObject *tuple; /* NULL while the shortcut is closed */
    Preconditions preconditions;
    char follows_request; /* opening costs about what one request saves, so a lone request opens nothing */
    char was_used;        /* the last request took the short way, so more are likely to follow */
} Shortcut;

/* What is taken from Python once */

#define NAMES(X)                                                                                                                          \
    X(digest) X(gate) X(last) X(last_hash) X(on_large) X(on_message) X(on_published) X(operations) X(size) X(preconditions)      \
    X(time_ns) X(update) X(executed_ns) X(room_bytes) X(answering) X(answered) X(query_ns) X(is_settled) X(take_queries)
#define DECLARE(name) PyObject *name;

static struct {
    NAMES(DECLARE)
} names;
static PyObject *request_type, *query_type, *query_reply_type, *record_type, *opening_type, *interrupted, *new_hash, *encode_entry;
static PyObject *zero, *no_operations;
static long long large, first_reader;

/* Where the fields of msgspec's structs are. */
static struct {
    Py_ssize_t client, session, number, time_ns, entropy, operations, last_number, opening, owner, query_number, query_operations, cluster_tag;
} at;

#define FIELD(object, name) FIELD_AT(object, at.name)

/* Functions that return int return -1 with an exception. */

static int
read_attribute(PyObject *object, PyObject *name, long long *number)
{
    PyObject *value = PyObject_GetAttr(object, name);
    int fits = read_number(value, number);

    Py_XDECREF(value);
    return fits;
}

static int
set_number(PyObject *object, PyObject *name, long long number)
{
    PyObject *value = PyLong_FromLongLong(number);
    int status = value == NULL ? -1 : PyObject_SetAttr(object, name, value);

    Py_XDECREF(value);
    return status;
}

static PyObject *
last_of(PyObject *list)
{
    return PyList_GET_SIZE(list) ? PyList_GET_ITEM(list, PyList_GET_SIZE(list) - 1) : NULL;
}

/* Opening and closing */

static int
set_preconditions(Shortcut *self, PyObject *tuple, void *Py_UNUSED(closure))
{
    Preconditions preconditions;
    PyObject **column = preconditions.columns;

    Py_CLEAR(self->tuple);
    if (tuple == NULL || tuple == Py_None)
        return 0;
    if (!PyTuple_Check(tuple) || PyTuple_GET_SIZE(tuple) < 9 || !PyTuple_Check(PyTuple_GET_ITEM(tuple, 8))) {
        PyErr_SetString(PyExc_TypeError, "preconditions are a Preconditions, whose columns are a tuple");
        return -1;
    }
    if (!PyArg_ParseTuple(tuple, "LLLLOOO!O!(O!O!O!O!O!O!)O!OOOOO!OOLOOOOLLLOO!", &preconditions.until, &preconditions.until_bytes,
                          &preconditions.limit_ns, &preconditions.clients_from, &preconditions.state, &preconditions.log,
                          &PyDict_Type, &preconditions.records, &PyDict_Type, &preconditions.times, &PyList_Type, column,
                          &PyList_Type, column + 1, &PyList_Type, column + 2, &PyList_Type, column + 3, &PyList_Type, column + 4,
                          &PyList_Type, column + 5, &PyList_Type, &preconditions.made_events, &preconditions.execute,
                          &preconditions.send, &preconditions.reply, &preconditions.view, &PyTuple_Type, &preconditions.rest,
                          &preconditions.read_clock, &preconditions.admission, &preconditions.due_ns, &preconditions.port,
                          &preconditions.persist, &preconditions.queries, &preconditions.query,
                          &preconditions.cluster_tag, &preconditions.max_result_bytes, &preconditions.matched, &preconditions.relay,
                          &PyList_Type, &preconditions.executed_queries))
        return -1;
    if (PyTuple_GET_SIZE(preconditions.rest) > MAX_REST) {
        PyErr_Format(PyExc_ValueError, "an answer has at most %d fields after its results", MAX_REST);
        return -1;
    }
    self->preconditions = preconditions;
    Py_XSETREF(self->tuple, Py_NewRef(tuple));
    return 0;
}

static PyObject *
get_preconditions(Shortcut *self, void *Py_UNUSED(closure))
{
    return Py_NewRef(self->tuple == NULL ? Py_None : self->tuple);
}

/* The operations of a request or a query; NULL for any other message. */
static PyObject *
operations_of(PyObject *message)
{
    if (HAS_TYPE(message, request_type))
        return FIELD(message, operations);
    return HAS_TYPE(message, query_type) ? FIELD(message, query_operations) : NULL;
}

static int
has_one_operation(PyObject *message)
{
    PyObject *operations = operations_of(message);

    return operations != NULL && PyTuple_Check(operations) && PyTuple_GET_SIZE(operations) == 1;
}

static int
take_general_way(Shortcut *self, PyObject *replica, PyObject *source, PyObject *message)
{
    PyObject *gate;
    int status;

    Py_CLEAR(self->tuple);
    if ((gate = PyObject_GetAttr(replica, names.gate)) == NULL)
        return -1;
    status = forget(PyObject_VectorcallMethod(names.on_message, (PyObject *[]){gate, source, message}, 3, NULL));
    Py_DECREF(gate);
    self->follows_request = operations_of(message) != NULL;
    if (self->follows_request)
        self->was_used = 0;
    return status;
}

static int
try_to_open(Shortcut *self, PyObject *replica, PyObject *message)
{
    PyObject *preconditions = PyObject_CallMethodOneArg(replica, names.preconditions, HAS_TYPE(message, query_type) ? Py_True : Py_False);
    int status = preconditions == NULL ? -1 : set_preconditions(self, preconditions, NULL);

    Py_XDECREF(preconditions);
    return status;
}

/* A request in the shortcut */

/* The entry that a request becomes. It owns its objects but the request. */
typedef struct {
    PyObject *request, *record, *encoded, *executed_at, *result, *undo;
    long long position, size, operations, began_ns;
    int is_late; /* timestamped before the entry before it */
} Entry;

/* Returns whether the disk, if there is one, takes requests of any size. It may fill up while the shortcut is open. */
static int
has_free_space(const Preconditions *preconditions)
{
    PyObject *limit = preconditions->persist == Py_None ? Py_NewRef(Py_None) : PyObject_GetAttr(preconditions->port, names.room_bytes);
    int is_unlimited = limit == Py_None;

    Py_XDECREF(limit);
    return is_unlimited;
}

/* Returns whether this request fits the preconditions. If so, the entry lacks only its result and undo. */
static int
fits(const Preconditions *preconditions, PyObject *source, Entry *entry)
{
    PyObject *request = entry->request, *record = PyDict_GetItemWithError(preconditions->records, FIELD(request, session));
    long long sender, client, owner, number, last_number, time_ns, previous_ns;

    if (record == NULL || !Py_IS_TYPE(record, (PyTypeObject *)record_type) ||
        !Py_IS_TYPE(FIELD(record, opening), (PyTypeObject *)opening_type))
        return 0;
    entry->record = Py_NewRef(record);
    if (!(read_number(FIELD(request, number), &number) && read_number(FIELD(record, last_number), &last_number) && number > last_number &&
          read_number(source, &sender) && preconditions->clients_from <= sender && sender < first_reader &&
          read_number(FIELD(request, client), &client) && client == sender &&
          read_number(FIELD(FIELD(record, opening), owner), &owner) && owner == sender &&
          read_number(FIELD(request, time_ns), &time_ns) && time_ns <= preconditions->limit_ns && has_free_space(preconditions) &&
          read_attribute(preconditions->log, names.last, &entry->position) && ++entry->position < preconditions->until &&
          read_attribute(preconditions->state, names.time_ns, &previous_ns) &&
          read_attribute(preconditions->state, names.operations, &entry->operations) &&
          read_number(last_of(preconditions->columns[SIZES]), &entry->size) &&
          (entry->encoded = PyObject_CallOneArg(encode_entry, request)) != NULL &&
          (entry->size += PyBytes_GET_SIZE(entry->encoded)) < preconditions->until_bytes &&
          read_clock(preconditions->read_clock, &entry->began_ns)))
        return 0;
    entry->is_late = time_ns < previous_ns;
    entry->executed_at = entry->is_late ? PyLong_FromLongLong(previous_ns) : Py_NewRef(FIELD(request, time_ns));
    return entry->executed_at != NULL;
}

static int
take_outcome(Entry *entry, PyObject *outcome)
{
    int is_pair = outcome != NULL && PyTuple_Check(outcome) && PyTuple_GET_SIZE(outcome) == 2;

    if (is_pair) {
        Py_XSETREF(entry->result, Py_NewRef(PyTuple_GET_ITEM(outcome, 0)));
        Py_XSETREF(entry->undo, Py_NewRef(PyTuple_GET_ITEM(outcome, 1)));
    }
    else if (outcome != NULL)
        PyErr_SetString(PyExc_TypeError, "a state machine returns a tuple (result, undo)");
    Py_XDECREF(outcome);
    return is_pair ? 0 : -1;
}

static int
execute(Shortcut *self, PyObject *replica, const Preconditions *preconditions, Entry *entry)
{
    PyObject *request = entry->request, *outcome;
    PyObject *arguments[] = {NULL, PyTuple_GET_ITEM(FIELD(request, operations), 0), entry->executed_at, FIELD(request, entropy)};
    Py_ssize_t size;

    Py_XSETREF(self->executing, Py_NewRef(request));
    outcome = PyObject_Vectorcall(preconditions->execute, arguments + 1, 3 | PY_VECTORCALL_ARGUMENTS_OFFSET, NULL);
    Py_CLEAR(self->executing);
    if (take_outcome(entry, outcome) < 0 || (size = PyObject_Size(entry->result)) < 0)
        return -1;
    if (size <= large)
        return 0;
    return take_outcome(entry, PyObject_VectorcallMethod(names.on_large, (PyObject *[]){replica, entry->result, entry->undo}, 3, NULL));
}

/* `log.chain` */
static PyObject *
chain(PyObject *previous, PyObject *encoded)
{
    PyObject *hash = PyObject_CallNoArgs(new_hash), *summary = NULL;

    if (hash != NULL && forget(PyObject_CallMethodOneArg(hash, names.update, previous == NULL ? Py_None : previous)) == 0 &&
        forget(PyObject_CallMethodOneArg(hash, names.update, encoded)) == 0)
        summary = PyObject_CallMethodNoArgs(hash, names.digest);
    Py_XDECREF(hash);
    return summary;
}

static int
append_and_answer(const Preconditions *preconditions, PyObject *source, const Entry *entry)
{
    PyObject *request = entry->request, *session = FIELD(request, session), *number = FIELD(request, number);
    PyObject *summary = NULL, *position = NULL, *size = NULL, *results = NULL, *undos = NULL, *record = NULL, *reply = NULL;
    int works = (summary = chain(last_of(preconditions->columns[HASHES]), entry->encoded)) != NULL &&
                (position = PyLong_FromLongLong(entry->position)) != NULL && (size = PyLong_FromLongLong(entry->size)) != NULL &&
                (results = PyTuple_Pack(1, entry->result)) != NULL &&
                (undos = PyTuple_Pack(entry->undo != Py_None, entry->undo)) != NULL &&
                (record = PyObject_Vectorcall(record_type, (PyObject *[]){number, position, results, FIELD(entry->record, opening)}, 4,
                                              NULL)) != NULL;
    PyObject *items[COLUMNS] = {request, summary, size, results, undos, entry->record};
    PyObject *fields[6 + MAX_REST] = {preconditions->view, position, summary, session, number, results};
    size_t count = 6;

    for (int column = 0; works && column < COLUMNS; column++)
        works = PyList_Append(preconditions->columns[column], items[column]) == 0;
    for (Py_ssize_t i = 0; i < PyTuple_GET_SIZE(preconditions->rest); i++)
        fields[count++] = PyTuple_GET_ITEM(preconditions->rest, i);
    works = works && PyObject_SetAttr(preconditions->log, names.last_hash, summary) == 0 &&
            PyObject_SetAttr(preconditions->log, names.size, size) == 0 &&
            PyObject_SetAttr(preconditions->log, names.last, position) == 0 &&
            (!entry->is_late || PyDict_SetItem(preconditions->times, position, entry->executed_at) == 0) &&
            PyObject_SetAttr(preconditions->state, names.time_ns, entry->executed_at) == 0 &&
            set_number(preconditions->state, names.operations, entry->operations + 1) == 0 &&
            PyDict_SetItem(preconditions->records, session, record) == 0 &&
            (!PyList_GET_SIZE(preconditions->executed_queries) ||
             forget(PyObject_CallMethodNoArgs(preconditions->state, names.take_queries)) == 0) &&
            (preconditions->persist == Py_None || forget(PyObject_CallOneArg(preconditions->persist, request)) == 0) &&
            (reply = PyObject_Vectorcall(preconditions->reply, fields, count, NULL)) != NULL &&
            forget(PyObject_Vectorcall(preconditions->send, (PyObject *[]){source, reply}, 2, NULL)) == 0;
    Py_XDECREF(reply);
    Py_XDECREF(record);
    Py_XDECREF(undos);
    Py_XDECREF(results);
    Py_XDECREF(size);
    Py_XDECREF(position);
    Py_XDECREF(summary);
    return works ? 0 : -1;
}

/* `Admission.charge` or `charge_query`. Python is called only if it has more to do than to add. */
static int
charge(Shortcut *self, const Preconditions *preconditions, long long began_ns, int is_query)
{
    long long now_ns, executed_ns, query_ns = 0;

    if (!read_clock(preconditions->read_clock, &now_ns) || !read_attribute(preconditions->admission, names.executed_ns, &executed_ns) ||
        (is_query && !read_attribute(preconditions->admission, names.query_ns, &query_ns))) {
        if (!PyErr_Occurred())
            PyErr_SetString(PyExc_TypeError, "times are integers of 64 bits");
        return -1;
    }
    if (is_query && set_number(preconditions->admission, names.query_ns, query_ns + (now_ns - began_ns)) < 0)
        return -1;
    executed_ns += now_ns - began_ns;
    if (executed_ns <= preconditions->due_ns)
        return set_number(preconditions->admission, names.executed_ns, executed_ns);
    Py_CLEAR(self->tuple);
    return forget(PyObject_CallMethod(preconditions->admission, "charge", "L", now_ns - began_ns));
}

static int
take_request(Shortcut *self, PyObject *replica, PyObject *source, PyObject *request)
{
    PyObject *tuple = Py_NewRef(self->tuple); /* Python may close the shortcut meanwhile */
    const Preconditions preconditions = self->preconditions;
    Entry entry = {.request = request};
    int status;

    self->was_used = 1; /* the general way resets it */
    if (!fits(&preconditions, source, &entry))
        status = PyErr_Occurred() ? -1 : take_general_way(self, replica, source, request);
    else if ((status = execute(self, replica, &preconditions, &entry)) < 0) {
        if (PyErr_ExceptionMatches(interrupted)) {
            PyErr_Clear();
            Py_CLEAR(self->tuple);
            status = forget(PyObject_CallMethod(replica, "on_interrupted", "Oi", request, 0));
        }
    }
    else if ((status = append_and_answer(&preconditions, source, &entry)) == 0 &&
             (status = charge(self, &preconditions, entry.began_ns, 0)) == 0 && PyList_GET_SIZE(preconditions.made_events)) {
        Py_CLEAR(self->tuple);
        status = forget(PyObject_CallMethodNoArgs(replica, names.on_published));
    }
    Py_XDECREF(entry.record);
    Py_XDECREF(entry.encoded);
    Py_XDECREF(entry.executed_at);
    Py_XDECREF(entry.result);
    Py_XDECREF(entry.undo);
    Py_DECREF(tuple);
    return status;
}

/* A query in the shortcut */

/* The result of a query's one operation, or a reference to it; None if it needs a log entry, or was interrupted. */
static PyObject *
execute_query(const Preconditions *preconditions, PyObject *source, PyObject *query)
{
    PyObject *operations = FIELD(query, query_operations), *result;
    Py_ssize_t size;

    if (PyObject_SetAttr(preconditions->queries, names.answering, operations) < 0)
        return NULL;
    if ((result = PyObject_CallOneArg(preconditions->query, PyTuple_GET_ITEM(operations, 0))) == NULL) {
        if (!PyErr_ExceptionMatches(interrupted))
            return NULL;
        PyErr_Clear();
        result = Py_NewRef(Py_None);
    }
    size = result == Py_None ? 0 : PyObject_Size(result);
    if (size < 0 || PyObject_SetAttr(preconditions->queries, names.answering, no_operations) < 0)
        Py_CLEAR(result);
    else if (size > preconditions->max_result_bytes) {
        Py_SETREF(result, PyObject_CallMethod(preconditions->queries, "shorten", "OO(O)", source, query, result));
        if (result != NULL)
            Py_SETREF(result, PySequence_GetItem(result, 0));
    }
    return result;
}

/* Relay a query unless it is settled. Returns the reply's flag `relayed`. */
static PyObject *
relay_query(const Preconditions *preconditions, PyObject *source, PyObject *query, PyObject *is_settled, long long began_ns)
{
    long long now_ns;

    if (preconditions->relay == Py_None || is_settled == Py_True)
        return Py_NewRef(Py_False);
    if (!read_clock(preconditions->read_clock, &now_ns))
        return PyErr_Occurred() ? NULL : Py_NewRef(Py_False);
    return PyObject_CallFunction(preconditions->relay, "OOL", source, query, now_ns - began_ns);
}

static int
reply_to_query(const Preconditions *preconditions, PyObject *source, PyObject *query, long long last, PyObject *result, long long began_ns)
{
    PyObject *position = NULL, *summary = NULL, *results = NULL, *is_relayed = NULL, *reply = NULL;
    PyObject *is_settled = PyObject_GetAttr(preconditions->queries, names.is_settled);
    int works = is_settled != NULL && (is_relayed = relay_query(preconditions, source, query, is_settled, began_ns)) != NULL &&
                (position = PyLong_FromLongLong(last)) != NULL && (results = PyTuple_Pack(1, result)) != NULL &&
                (summary = PyObject_GetAttr(preconditions->log, names.last_hash)) != NULL;
    PyObject *is_matched = preconditions->matched >= last ? Py_True : Py_False;
    PyObject *fields[] = {preconditions->view, FIELD(query, query_number), position, summary, results, zero, is_matched, is_relayed,
                          is_settled};

    works = works && (reply = PyObject_Vectorcall(query_reply_type, fields, Py_ARRAY_LENGTH(fields), NULL)) != NULL &&
            forget(PyObject_Vectorcall(preconditions->send, (PyObject *[]){source, reply}, 2, NULL)) == 0;
    Py_XDECREF(reply);
    Py_XDECREF(is_relayed);
    Py_XDECREF(is_settled);
    Py_XDECREF(results);
    Py_XDECREF(summary);
    Py_XDECREF(position);
    return works ? 0 : -1;
}

static int
take_query(Shortcut *self, PyObject *replica, PyObject *source, PyObject *query)
{
    PyObject *tuple = Py_NewRef(self->tuple), *result = NULL;
    const Preconditions preconditions = self->preconditions;
    long long sender, cluster_tag, last, answered, began_ns;
    int status = -1;

    self->was_used = 1;
    if (!(read_number(source, &sender) && sender >= preconditions.clients_from && read_number(FIELD(query, cluster_tag), &cluster_tag) &&
          cluster_tag == preconditions.cluster_tag && read_attribute(preconditions.log, names.last, &last) &&
          read_attribute(preconditions.queries, names.answered, &answered) && read_clock(preconditions.read_clock, &began_ns)))
        status = PyErr_Occurred() ? -1 : take_general_way(self, replica, source, query);
    else if ((result = execute_query(&preconditions, source, query)) != NULL &&
             charge(self, &preconditions, began_ns, 1) == 0 && set_number(preconditions.queries, names.answered, answered + 1) == 0)
        status = reply_to_query(&preconditions, source, query, last, result, began_ns);
    Py_XDECREF(result);
    Py_DECREF(tuple);
    return status;
}

static PyObject *
Shortcut_on_message(Shortcut *self, PyObject *const *args, Py_ssize_t nargs)
{
    PyObject *replica;
    int status;

    if (nargs != 2 || self->replica == NULL) {
        PyErr_SetString(PyExc_TypeError, "on_message(source, message), after `replica` is set");
        return NULL;
    }
    replica = Py_NewRef(self->replica);
    if (self->tuple == NULL && (self->follows_request || self->was_used) && has_one_operation(args[1]) &&
        try_to_open(self, replica, args[1]) < 0)
        status = -1;
    else if (self->tuple == NULL || !has_one_operation(args[1]))
        status = take_general_way(self, replica, args[0], args[1]);
    else
        status = (HAS_TYPE(args[1], query_type) ? take_query : take_request)(self, replica, args[0], args[1]);
    Py_DECREF(replica);
    return status < 0 ? NULL : Py_NewRef(Py_None);
}

/* The type. The explorer pickles replicas. */

static PyObject *
Shortcut_reduce(Shortcut *self, PyObject *Py_UNUSED(ignored))
{
    return Py_BuildValue("O()(O{sOsNsOsO})", Py_TYPE(self), Py_None, "replica", self->replica == NULL ? Py_None : self->replica,
                         "preconditions", get_preconditions(self, NULL), "follows_request", self->follows_request ? Py_True : Py_False,
                         "was_used", self->was_used ? Py_True : Py_False);
}

static int
Shortcut_traverse(Shortcut *self, visitproc visit, void *arg)
{
    Py_VISIT(self->replica);
    Py_VISIT(self->executing);
    Py_VISIT(self->tuple);
    return 0;
}

static int
Shortcut_clear(Shortcut *self)
{
    Py_CLEAR(self->replica);
    Py_CLEAR(self->executing);
    Py_CLEAR(self->tuple);
    return 0;
}

static void
Shortcut_dealloc(Shortcut *self)
{
    PyObject_GC_UnTrack(self);
    Shortcut_clear(self);
    Py_TYPE(self)->tp_free((PyObject *)self);
}

static PyTypeObject Shortcut_type = {
    PyVarObject_HEAD_INIT(NULL, 0).tp_name = "stretto.replication._shortcut.Shortcut",
    .tp_doc = "Takes all messages of `replica`; see stretto.replication.shortcut.",
    .tp_basicsize = sizeof(Shortcut),
    .tp_flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC,
    .tp_new = PyType_GenericNew,
    .tp_traverse = (traverseproc)Shortcut_traverse,
    .tp_clear = (inquiry)Shortcut_clear,
    .tp_dealloc = (destructor)Shortcut_dealloc,
    .tp_methods = (PyMethodDef[]){{"on_message", (PyCFunction)(void (*)(void))Shortcut_on_message, METH_FASTCALL, NULL},
                                  {"__reduce__", (PyCFunction)Shortcut_reduce, METH_NOARGS, NULL},
                                  {0}},
    .tp_members = (PyMemberDef[]){{"replica", Py_T_OBJECT_EX, offsetof(Shortcut, replica), 0, NULL},
                                  {"follows_request", Py_T_BOOL, offsetof(Shortcut, follows_request), 0, NULL},
                                  {"was_used", Py_T_BOOL, offsetof(Shortcut, was_used), 0, NULL},
                                  {0}},
    .tp_getset = (PyGetSetDef[]){{"preconditions", (getter)get_preconditions, (setter)set_preconditions, NULL, NULL},
                                 OPTIONAL_FIELD("executing", Shortcut, executing),
                                 {0}},
};

/* The module */

#define INTERN(name) (names.name = PyUnicode_InternFromString(#name)) != NULL &&
#define OF_REQUEST(name) find_field(request_type, #name, &at.name) &&

PyMODINIT_FUNC
PyInit__shortcut(void)
{
    static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "stretto.replication._shortcut", .m_size = -1};
    PyObject *module;

    if (!(NAMES(INTERN) import("stretto.replication.messages", "Request", &request_type) &&
          import("stretto.replication.messages", "Query", &query_type) &&
          import("stretto.replication.messages", "QueryReply", &query_reply_type) &&
          import("stretto.replication.rsm.sessions", "SessionRecord", &record_type) &&
          import("stretto.replication.rsm.sessions", "Opening", &opening_type) &&
          import("stretto.replication.rsm.log", "new_hash", &new_hash) &&
          import("stretto.replication.rsm.log", "encode_entry", &encode_entry) &&
          import("stretto.core.state_machine", "Interrupted", &interrupted) &&
          import_number("stretto.core.results", "LARGE", &large) && import_number("stretto.core.roles", "FIRST_READER", &first_reader) &&
          OF_REQUEST(client) OF_REQUEST(session) OF_REQUEST(number) OF_REQUEST(time_ns) OF_REQUEST(entropy) OF_REQUEST(operations)
          find_field(record_type, "number", &at.last_number) && find_field(record_type, "opening", &at.opening) &&
          find_field(opening_type, "client", &at.owner) && find_field(query_type, "number", &at.query_number) &&
          find_field(query_type, "operations", &at.query_operations) && find_field(query_type, "cluster_tag", &at.cluster_tag) &&
          (zero = PyLong_FromLong(0)) != NULL && (no_operations = PyTuple_New(0)) != NULL))
        return NULL;
    if ((module = PyModule_Create(&definition)) != NULL && PyModule_AddType(module, &Shortcut_type) < 0)
        Py_CLEAR(module);
    return module;
}
