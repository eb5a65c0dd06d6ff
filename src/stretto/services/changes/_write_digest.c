/* The twins of `changes` and `sum_of` in stretto.services.changes.write_digest. */
#include "../../replication/_objects.h"

#include <stdint.h>

#define SHORT_BYTES 1024 /* for more, zlib's CRC is faster despite the call */

/* What is taken from Python once */

static PyObject *encode, *stored_bytes, *zlib_crc32, *raw_type, *end, *items_name, *value_name, *get_name;
static PyObject *overwrite_key, *insert_key, *remove_key, *set_value, *set_item, *insert_item, *remove_item, *restore_items, *withdraw;
static long long digest_mask;
static uint32_t crc_tables[8][256]; /* of a byte that has 0 to 7 zeros after it */

/* Functions that return int return whether they have succeeded; otherwise an exception is set. */

/* Hashes */

static void
add_bytes(uint32_t *crc, const void *data, Py_ssize_t size)
{
    const unsigned char *byte = data;
    uint32_t state = ~*crc;

    for (; size >= 8; size -= 8, byte += 8)
        state = crc_tables[7][(state ^ byte[0]) & 255] ^ crc_tables[6][(state >> 8 ^ byte[1]) & 255] ^
                crc_tables[5][(state >> 16 ^ byte[2]) & 255] ^ crc_tables[4][state >> 24 ^ byte[3]] ^ crc_tables[3][byte[4]] ^
                crc_tables[2][byte[5]] ^ crc_tables[1][byte[6]] ^ crc_tables[0][byte[7]];
    for (; size--; byte++)
        state = crc_tables[0][(state ^ *byte) & 255] ^ state >> 8;
    *crc = ~state;
}

static int
add_buffer(uint32_t *crc, PyObject *buffer)
{
    PyObject *extended;
    Py_buffer view;
    int is_short;

    if (PyObject_GetBuffer(buffer, &view, PyBUF_SIMPLE) < 0)
        return 0;
    if ((is_short = view.len <= SHORT_BYTES))
        add_bytes(crc, view.buf, view.len);
    PyBuffer_Release(&view);
    if (is_short)
        return 1;
    if ((extended = PyObject_CallFunction(zlib_crc32, "OI", buffer, *crc)) != NULL)
        *crc = PyLong_AsUnsignedLongMask(extended);
    return forget(extended) == 0;
}

/* Extend a CRC-32 by `stored_bytes(value)`. The most common values are encoded here. */
static int
add_value(uint32_t *crc, PyObject *value)
{
    PyObject *encoded;
    long long number;
    int works;

    if (read_number(value, &number) && number >= 0) {
        int size = number < 128 ? 0 : number < 1 << 8 ? 1 : number < 1 << 16 ? 2 : number < 1LL << 32 ? 4 : 8;
        unsigned char data[9] = {size == 0 ? number : size == 1 ? 0xcc : size == 2 ? 0xcd : size == 4 ? 0xce : 0xcf};

        for (int i = 0; i < size; i++)
            data[size - i] = number >> 8 * i;
        add_bytes(crc, data, size + 1);
        return 1;
    }
    if (PyUnicode_CheckExact(value) && PyUnicode_IS_COMPACT_ASCII(value) && PyUnicode_GET_LENGTH(value) < 32) {
        add_bytes(crc, (unsigned char[]){0xa0 | PyUnicode_GET_LENGTH(value)}, 1);
        add_bytes(crc, PyUnicode_DATA(value), PyUnicode_GET_LENGTH(value));
        return 1;
    }
    if (HAS_TYPE(value, raw_type))
        return add_buffer(crc, value);
    if ((encoded = PyObject_CallOneArg(encode, value)) == NULL && PyErr_ExceptionMatches(PyExc_Exception)) {
        PyErr_Clear();
        encoded = PyObject_CallOneArg(stored_bytes, value);
    }
    works = encoded != NULL && add_buffer(crc, encoded);
    Py_XDECREF(encoded);
    return works;
}

/* Add the hash of an item to `sum`. `crc` covers its container's name and its key. */
static int
add_hash(uint64_t *sum, uint32_t crc, PyObject *value)
{
    if (!add_value(&crc, value))
        return 0;
    *sum += (uint64_t)crc * crc >> 16;
    return 1;
}

static int
add_pair(uint64_t *sum, uint32_t seed, PyObject *key, PyObject *value)
{
    return add_value(&seed, key) && add_hash(sum, seed, value);
}

static PyObject *
sum_of(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *pairs, *pair, *key, *value;
    unsigned int seed;
    uint64_t sum = 0;
    int works = 1;

    if (!PyArg_ParseTuple(arguments, "IO", &seed, &pairs) || (pairs = PyObject_GetIter(pairs)) == NULL)
        return NULL;
    while (works && (pair = PyIter_Next(pairs)) != NULL) {
        works = PyArg_UnpackTuple(pair, "pair", 2, 2, &key, &value) && add_pair(&sum, seed, key, value);
        Py_DECREF(pair);
    }
    Py_DECREF(pairs);
    return PyErr_Occurred() ? NULL : PyLong_FromUnsignedLongLong(sum & digest_mask);
}

/* Undo steps; see `_Rewind` */

/* A covered container. It owns `held`, its items or its value, and the dicts; all are NULL until a step needs them. */
typedef struct {
    PyObject *container, *name, *held;
    PyObject *hashes; /* by key, the hash of the item before the steps so far, and above CALL_SHIFT the call of the last of them */
    PyObject *later;  /* by key, that step; only in an entry of several calls */
    uint32_t seed;
    Py_ssize_t appended; /* how many last items of a List the steps so far have taken back, without a `splice` yet */
    Py_ssize_t noted;    /* how many of those are in `made` */
    long long call;      /* the number of the present call, from 1; 0 for a single one */
} Covered;

#define CALL_SHIFT 32

/* Append a change to `made`, unless that is None. Steals `change`, which may be NULL. */
static int
note(PyObject *made, PyObject *change)
{
    int works = change != NULL && PyList_Append(made, change) == 0;

    Py_XDECREF(change);
    return works;
}

#define NOTE(made, change) ((made) == Py_None || note(made, change))

/* The value of a key, as a new reference; NULL if it has none, or with an exception. */
static PyObject *
value_of(PyObject *items, PyObject *key)
{
    PyObject *value;

    if (PyDict_CheckExact(items))
        return Py_XNewRef(PyDict_GetItemWithError(items, key));
    if ((value = PyObject_VectorcallMethod(get_name, (PyObject *[]){items, key, end}, 3, NULL)) == end)
        Py_CLEAR(value);
    return value;
}

/* Set a key of a dict that may still be NULL. */
static int
set_key(PyObject **dict, PyObject *key, PyObject *value)
{
    return value != NULL && (*dict != NULL || (*dict = PyDict_New()) != NULL) && PyDict_SetItem(*dict, key, value) == 0;
}

/* The value that a step of a key has replaced; NULL if the key was missing. */
static PyObject *
replaced_by(PyObject *step)
{
    return PyTuple_GET_SIZE(step) > 3 ? PyTuple_GET_ITEM(step, 3) : NULL;
}

/* `value`: NULL for a removal. */
static int
note_key(Covered *covered, PyObject *made, PyObject *key, PyObject *value)
{
    return NOTE(made, PyTuple_Pack(value == NULL ? 2 : 3, covered->name, key, value));
}

/* `is_final`: whether the walk ends with this step, so that no other needs its hash. */
static int
take_key(uint64_t *change, Covered *covered, PyObject *made, PyObject *key, PyObject *step, int is_cell, int is_final)
{
    PyObject *known = NULL, *later, *value = NULL, *number = NULL, *old = replaced_by(step);
    uint64_t before = 0;
    uint32_t crc = covered->seed;
    int works;

    if (!add_value(&crc, key) || (covered->hashes != NULL && PyDict_GetItemRef(covered->hashes, key, &known) < 0))
        return 0;
    if (known == NULL) {
        value = is_cell ? Py_NewRef(covered->held) : value_of(covered->held, key);
        works = (value != NULL ? add_hash(change, crc, value) : !PyErr_Occurred()) && note_key(covered, made, key, value);
    }
    else {
        long long after = PyLong_AsLongLong(known);

        *change += after & digest_mask;
        works = after >> CALL_SHIFT == covered->call || /* else our value is the one that a later call has replaced */
                ((later = PyDict_GetItemWithError(covered->later, key)) != NULL && note_key(covered, made, key, replaced_by(later)));
    }
    works = works && (old == NULL || add_hash(&before, crc, old));
    if (works && !is_final)
        works = (!covered->call || set_key(&covered->later, key, step)) &&
                set_key(&covered->hashes, key, number = PyLong_FromLongLong((before & digest_mask) | covered->call << CALL_SHIFT));
    *change -= before;
    Py_XDECREF(number);
    Py_XDECREF(value);
    Py_XDECREF(known);
    return works;
}

/* Add the hashes of the neighbours in `left, *items, right`. */
static int
add_neighbours(uint64_t *sum, uint32_t seed, PyObject *left, PyObject *items, PyObject *right)
{
    for (Py_ssize_t i = 0; i < PyList_GET_SIZE(items); left = PyList_GET_ITEM(items, i), i++)
        if (!add_pair(sum, seed, left, PyList_GET_ITEM(items, i)))
            return 0;
    return add_pair(sum, seed, left, right);
}

/* Replace the items from `start` to `stop` by `old`, and append to `redo` how to take that back. Steals `old`, which may be NULL. */
static int
splice(uint64_t *change, Covered *covered, PyObject *redo, PyObject *made, Py_ssize_t start, Py_ssize_t stop, PyObject *old)
{
    PyObject *items = covered->held, *new = NULL, *again = NULL;
    Py_ssize_t length = PyList_GET_SIZE(items);
    PyObject *left = 0 < start && start <= length ? PyList_GET_ITEM(items, start - 1) : end;
    PyObject *right = 0 <= stop && stop < length ? PyList_GET_ITEM(items, stop) : end;
    uint64_t before = 0;
    int works = old != NULL && (new = PyList_GetSlice(items, start, stop)) != NULL &&
                add_neighbours(change, covered->seed, left, new, right) && add_neighbours(&before, covered->seed, left, old, right) &&
                (again = Py_BuildValue("OnnO", items, start, start + PyList_GET_SIZE(old), new)) != NULL &&
                NOTE(made, Py_BuildValue("O(OO)O", covered->name, PyTuple_GET_ITEM(again, 1), PyTuple_GET_ITEM(again, 2), new)) &&
                PyList_Append(redo, again) == 0 && PyList_SetSlice(items, start, stop, old) == 0;

    *change -= before;
    Py_XDECREF(again);
    Py_XDECREF(new);
    Py_XDECREF(old);
    return works;
}

/* The appends of the present call are a change of their own, but all in a row are one `splice`. */
static int
note_appends(Covered *covered, PyObject *made)
{
    Py_ssize_t length = covered->appended ? PyList_GET_SIZE(covered->held) : 0;
    Py_ssize_t start = length - covered->appended, stop = length - covered->noted;

    covered->noted = covered->appended;
    return start == stop || NOTE(made, Py_BuildValue("O(nn)N", covered->name, start, start, PyList_GetSlice(covered->held, start, stop)));
}

/* `_Rewind._take_appends` */
static int
take_appends(uint64_t *change, Covered *covered, PyObject *redo, PyObject *made)
{
    Py_ssize_t count = covered->appended, length = count ? PyList_GET_SIZE(covered->held) : 0;

    if (!note_appends(covered, made))
        return 0;
    covered->appended = covered->noted = 0;
    return count == 0 || splice(change, covered, redo, Py_None, length - count, length, PyList_New(0));
}

/* `_splice_of` */
static int
take_list_step(uint64_t *change, Covered *covered, PyObject *redo, PyObject *made, PyObject *step)
{
    PyObject *undo = PyTuple_GET_ITEM(step, 0), *container, *old;
    Py_ssize_t length = PyList_Size(covered->held), index, previous_length;

    if (length < 0)
        return 0;
    if (undo == remove_item && PyTuple_GET_SIZE(step) == 4 && PyLong_AsSsize_t(PyTuple_GET_ITEM(step, 2)) == -1 &&
        PyLong_AsSsize_t(PyTuple_GET_ITEM(step, 3)) == length - covered->appended - 1) {
        covered->appended++;
        return 1;
    }
    length -= covered->appended;
    if (PyErr_Occurred() || !take_appends(change, covered, redo, made))
        return 0;
    if (undo == restore_items)
        return PyArg_ParseTuple(step, "OOO!", &undo, &container, &PyList_Type, &old) &&
               (length + PyList_GET_SIZE(old) == 0 || splice(change, covered, redo, made, 0, length, Py_NewRef(old)));
    if (undo == set_item) {
        if (!PyArg_ParseTuple(step, "OOnO", &undo, &container, &index, &old))
            return 0;
        index += index < 0 ? length : 0;
        return splice(change, covered, redo, made, index, index + 1, Py_BuildValue("[O]", old));
    }
    if (undo == insert_item)
        return PyArg_ParseTuple(step, "OOnOn", &undo, &container, &index, &old, &previous_length) &&
               (length >= previous_length || splice(change, covered, redo, made, index, index, Py_BuildValue("[O]", old)));
    if (!PyArg_ParseTuple(step, "OOnn", &undo, &container, &index, &previous_length))
        return 0;
    index = index < 0 ? previous_length : index;
    return length <= previous_length || splice(change, covered, redo, made, index, index + 1, PyList_New(0));
}

static int
take_step(uint64_t *change, Covered *covered, PyObject *redo, PyObject *made, PyObject *step, int is_final)
{
    PyObject *undo;
    int is_cell, is_list;

    if (PyTuple_Check(step) && PyTuple_GET_SIZE(step) && PyTuple_GET_ITEM(step, 0) == withdraw)
        return 1;
    if (!PyTuple_Check(step) || PyTuple_GET_SIZE(step) < 3)
        return NOTE(made, Py_NewRef(Py_None));
    while (covered->container != NULL && covered->container != PyTuple_GET_ITEM(step, 1))
        covered++;
    undo = PyTuple_GET_ITEM(step, 0);
    is_cell = undo == set_value;
    is_list = undo == set_item || undo == insert_item || undo == remove_item || undo == restore_items;
    if (covered->container == NULL || !(is_cell || is_list || undo == overwrite_key || undo == insert_key || undo == remove_key))
        return NOTE(made, Py_NewRef(Py_None));
    if (covered->held == NULL && (covered->held = PyObject_GetAttr(covered->container, is_cell ? value_name : items_name)) == NULL)
        return 0;
    if (is_list)
        return take_list_step(change, covered, redo, made, step);
    return take_key(change, covered, made, is_cell ? Py_None : PyTuple_GET_ITEM(step, 2), step, is_cell, is_final);
}

/* Go back to the previous call with any steps, and store the number of changes of the present one. `left`: its steps. */
static int
take_call(Covered *covered, PyObject *made, PyObject *counts, Py_ssize_t *call, Py_ssize_t *left, Py_ssize_t *noted)
{
    Py_ssize_t ended = *call;

    while (*left == 0 && --*call >= 0)
        *left = PyLong_AsSsize_t(PyList_GET_ITEM(counts, *call));
    for (; covered->container != NULL; covered++) {
        covered->call = *call + 1;
        if (covered->appended && !note_appends(covered, made))
            return 0;
    }
    if (ended < PyList_GET_SIZE(counts) && PyList_SetItem(counts, ended, PyLong_FromSsize_t(PyList_GET_SIZE(made) - *noted)) < 0)
        return 0;
    *noted = PyList_GET_SIZE(made);
    return !PyErr_Occurred();
}

static PyObject *
take_entry(Covered *covered, PyObject *redo, PyObject *made, PyObject *counts, PyObject *entry, int is_first)
{
    PyObject *undos = PySequence_Fast(entry, "an entry is a sequence of undo data");
    uint64_t change = 0;
    Py_ssize_t call = PyList_GET_SIZE(counts), left = 0, noted = 0;
    int works = undos != NULL, has_calls = call > 0;

    for (Py_ssize_t i = works ? PySequence_Fast_GET_SIZE(undos) : 0; works && i--;) {
        PyObject *steps = PySequence_Fast_GET_ITEM(undos, i);

        works = PyList_Size(steps) >= 0;
        for (Py_ssize_t j = 0; works && j < PyList_GET_SIZE(steps); j++, left--)
            works = (!has_calls || left || take_call(covered, made, counts, &call, &left, &noted)) &&
                    take_step(&change, covered, redo, made, PyList_GET_ITEM(steps, j), is_first && !i && j == PyList_GET_SIZE(steps) - 1);
    }
    works = works && (!has_calls || take_call(covered, made, counts, &call, &left, &noted));
    for (; works && covered->container != NULL; covered++)
        works = !covered->appended || take_appends(&change, covered, redo, made);
    Py_XDECREF(undos);
    return works ? PyLong_FromUnsignedLongLong(change & digest_mask) : NULL;
}

/* `_Rewind.restore_lists`. It keeps an exception that is set. */
static void
restore_lists(PyObject *redo)
{
    for (Py_ssize_t i = PyList_GET_SIZE(redo); i--;) {
        PyObject **fields = PySequence_Fast_ITEMS(PyList_GET_ITEM(redo, i));

        PyList_SetSlice(fields[0], PyLong_AsSsize_t(fields[1]), PyLong_AsSsize_t(fields[2]), fields[3]);
    }
}

static PyObject *
changes(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    PyObject *containers, *entries, *made, *counts, *found = NULL, *redo = NULL;
    Covered *covered;
    int works;

    if (count != 4 || !PyTuple_Check(containers = arguments[0]) || !PyList_Check(counts = arguments[3])) {
        PyErr_SetString(PyExc_TypeError, "changes(covered: tuple, entries, made, counts: list)");
        return NULL;
    }
    entries = arguments[1], made = arguments[2];
    if ((covered = PyMem_Calloc(PyTuple_GET_SIZE(containers) + 1, sizeof(Covered))) == NULL) /* the last one ends a search */
        return PyErr_NoMemory();
    for (Py_ssize_t i = 0; i < PyTuple_GET_SIZE(containers); i++) {
        PyObject **fields = PySequence_Fast_ITEMS(PyTuple_GET_ITEM(containers, i));

        covered[i].container = fields[0];
        covered[i].seed = PyLong_AsUnsignedLongMask(fields[1]);
        covered[i].name = fields[2];
    }
    works = (redo = PyList_New(0)) != NULL && (found = PySequence_List(entries)) != NULL;
    for (Py_ssize_t i = works ? PyList_GET_SIZE(found) : 0; works && i--;) {
        PyObject *change = take_entry(covered, redo, made, counts, PyList_GET_ITEM(found, i), !i);

        works = change != NULL && PyList_SetItem(found, i, change) == 0;
    }
    if (redo != NULL)
        restore_lists(redo);
    for (Covered *each = covered; each->container != NULL; each++)
        if (each->held != NULL) {
            Py_DECREF(each->held);
            Py_XDECREF(each->hashes);
            Py_XDECREF(each->later);
        }
    PyMem_Free(covered);
    Py_XDECREF(redo);
    if (PyErr_Occurred())
        Py_CLEAR(found);
    return found;
}

/* The module */

#define CONTAINERS "stretto.services.containers"

PyMODINIT_FUNC
PyInit__write_digest(void)
{
    static PyMethodDef methods[] = {
        {"changes", (PyCFunction)(void (*)(void))changes, METH_FASTCALL, NULL}, {"sum_of", sum_of, METH_VARARGS, NULL}, {0}};
    static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "stretto.services.changes._write_digest", .m_size = -1,
                                            .m_methods = methods};
    static PyObject *list_type;

    for (uint32_t byte = 0; byte < 256; byte++) {
        uint32_t state = byte;

        for (int bit = 0; bit < 64; bit++)
            crc_tables[bit / 8][byte] = state = state >> 1 ^ (state & 1 ? 0xedb88320 : 0);
    }
    if (!(import("stretto.core.state_machine", "encode", &encode) && import("zlib", "crc32", &zlib_crc32) &&
          import("msgspec", "Raw", &raw_type) && import("builtins", "setattr", &set_value) &&
          import_number("stretto.core.write_digest", "DIGEST_MASK", &digest_mask) &&
          import("stretto.services.changes.write_digest", "stored_bytes", &stored_bytes) &&
          import("stretto.services.changes.write_digest", "_END", &end) &&
          import(CONTAINERS, "_overwrite", &overwrite_key) && import(CONTAINERS, "insert", &insert_key) &&
          import(CONTAINERS, "_remove", &remove_key) && import(CONTAINERS, "_set_item", &set_item) &&
          import(CONTAINERS, "_insert_item", &insert_item) && import(CONTAINERS, "_remove_item", &remove_item) &&
          import("stretto.services.definition", "_withdraw", &withdraw) &&
          import(CONTAINERS, "List", &list_type) && (restore_items = PyObject_GetAttrString(list_type, "restore")) != NULL &&
          (items_name = PyUnicode_InternFromString("_items")) != NULL && (value_name = PyUnicode_InternFromString("_value")) != NULL &&
          (get_name = PyUnicode_InternFromString("get")) != NULL))
        return NULL;
    return PyModule_Create(&definition);
}
