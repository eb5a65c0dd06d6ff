/* Frame encryption: see stretto.security.frames, which has the same classes in Python.
 *
 * The cipher is that of libcrypto, which nearly every Python has loaded for its module ssl. It is looked for when this module is imported;
 * without it, the import fails. A context of libcrypto changes with each frame, so each object has a lock. Under that lock, the number of a
 * frame is compared, the frame is opened, and only then the number counts as used.
 */
#define PY_SSIZE_T_CLEAN
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif
#include <Python.h>

#include <dlfcn.h>
#include <limits.h>
#include <pthread.h>
#include <string.h>

#include "_frames.h"

#define KEY_BYTES 32
#define TAG_BYTES 16
#define NUMBER_AT SEALED_START
#define FRAME_AT (SEALED_START + 8)
#define NONCE_AT (FRAME_AT - 12)
#define WINDOW 2048 /* how many numbers a frame may be late */
#define WORDS (WINDOW / 64)

/* libcrypto */

#define GET_TAG 0x10
#define SET_TAG 0x11

static struct {
    void *(*context)(void);
    void (*free)(void *);
    const void *(*aes_256_gcm)(void);
    int (*init)(void *context, const void *cipher, void *engine, const uint8_t *key, const uint8_t *nonce, int seals);
    int (*update)(void *context, uint8_t *out, int *written, const uint8_t *in, int size);
    int (*final)(void *context, uint8_t *out, int *written);
    int (*control)(void *context, int what, int size, void *data);
} crypto;

static int
find_crypto(void)
{
    static const char *const libraries[] = {"libcrypto.so.3", "libcrypto.so.1.1", "libcrypto.so"};
    static const struct {
        const char *name;
        void *slot;
    } functions[] = {
        {"EVP_CIPHER_CTX_new", &crypto.context}, {"EVP_CIPHER_CTX_free", &crypto.free},   {"EVP_aes_256_gcm", &crypto.aes_256_gcm},
        {"EVP_CipherInit_ex", &crypto.init},     {"EVP_CipherUpdate", &crypto.update},     {"EVP_CipherFinal_ex", &crypto.final},
        {"EVP_CIPHER_CTX_ctrl", &crypto.control},
    };
    for (size_t i = 0; i < sizeof libraries / sizeof *libraries; i++) {
        void *library = dlopen(libraries[i], RTLD_NOW | RTLD_LOCAL);
        size_t found = 0;
        while (library != NULL && found < sizeof functions / sizeof *functions) {
            void *function = dlsym(library, functions[found].name);
            if (function == NULL)
                break;
            memcpy(functions[found++].slot, &function, sizeof function);
        }
        if (found == sizeof functions / sizeof *functions)
            return 0;
        if (library != NULL)
            dlclose(library);
    }
    PyErr_SetString(PyExc_ImportError, "there is no libcrypto");
    return -1;
}

static void *
new_context(const Py_buffer *key, int seals)
{
    void *context = NULL;

    if (key->len != KEY_BYTES)
        PyErr_Format(PyExc_ValueError, "a key has %d bytes", KEY_BYTES);
    else if ((context = crypto.context()) == NULL || crypto.init(context, crypto.aes_256_gcm(), NULL, key->buf, NULL, seals) != 1) {
        if (context != NULL)
            crypto.free(context);
        context = NULL;
        PyErr_SetString(PyExc_RuntimeError, "libcrypto does not take the key");
    }
    return context;
}

/* Encrypt or decrypt `size` bytes after the header of a sealed frame, which is authenticated with them. Returns whether that worked. */
static int
apply(void *context, int seals, const uint8_t *header, const uint8_t *in, size_t size, uint8_t *out, uint8_t *tag)
{
    int written = 0, last = 0;
    uint8_t none[TAG_BYTES];

    if (size > INT_MAX || crypto.init(context, NULL, NULL, NULL, header + NONCE_AT, seals) != 1)
        return 0;
    if (!seals && crypto.control(context, SET_TAG, TAG_BYTES, tag) != 1)
        return 0;
    if (crypto.update(context, NULL, &written, header, FRAME_AT) != 1)
        return 0;
    if (size && crypto.update(context, out, &written, in, (int)size) != 1)
        return 0;
    if (crypto.final(context, none, &last) != 1)
        return 0;
    return !seals || crypto.control(context, GET_TAG, TAG_BYTES, tag) == 1;
}

/* Sealer */

static int forks; /* how often a process that has loaded this was forked, up to the present one */

typedef struct {
    PyObject_HEAD
    void *context;
    pthread_mutex_t lock;
    uint64_t number;
    int made_after; /* forks */
    uint8_t start[SEALED_START];
} Sealer;

static int
seal(PyObject *object, const uint8_t *frame, size_t size, uint8_t *out)
{
    Sealer *self = (Sealer *)object;
    uint64_t number;
    int is_sealed;

    if (self->made_after != forks) /* the parent goes on with these numbers */
        return 0;
    pthread_mutex_lock(&self->lock);
    number = self->number++;
    memcpy(out, self->start, SEALED_START);
    for (int i = 0; i < 8; i++)
        out[NUMBER_AT + i] = (uint8_t)(number >> 8 * (7 - i));
    is_sealed = apply(self->context, 1, out, frame, size, out + FRAME_AT, out + FRAME_AT + size);
    pthread_mutex_unlock(&self->lock);
    return is_sealed;
}

static const uint8_t *
start_of(PyObject *sealer)
{
    return ((Sealer *)sealer)->start;
}

static int
Sealer_init(Sealer *self, PyObject *args, PyObject *kwargs)
{
    static char *names[] = {"key", "start", "now_ns", NULL};
    Py_buffer key, start;
    unsigned long long now_ns;

    if (self->context != NULL) {
        PyErr_SetString(PyExc_RuntimeError, "a Sealer is initialised once");
        return -1;
    }
    if (!PyArg_ParseTupleAndKeywords(args, kwargs, "y*y*K", names, &key, &start, &now_ns))
        return -1;
    if (start.len != SEALED_START)
        PyErr_Format(PyExc_ValueError, "a start has %d bytes", SEALED_START);
    else if ((self->context = new_context(&key, 1)) != NULL) {
        memcpy(self->start, start.buf, SEALED_START);
        self->number = now_ns + 1;
        self->made_after = forks;
        pthread_mutex_init(&self->lock, NULL);
    }
    PyBuffer_Release(&key);
    PyBuffer_Release(&start);
    return self->context == NULL ? -1 : 0;
}

static void
Sealer_dealloc(Sealer *self)
{
    PyTypeObject *type = Py_TYPE(self);
    if (self->context != NULL)
        crypto.free(self->context);
    type->tp_free((PyObject *)self);
    Py_DECREF(type);
}

static int
is_ready(const void *context)
{
    if (context == NULL)
        PyErr_SetString(PyExc_RuntimeError, "not initialised");
    return context != NULL;
}

static PyObject *
Sealer_seal(Sealer *self, PyObject *frame)
{
    Py_buffer view;
    PyObject *sealed;

    if (!is_ready(self->context) || PyObject_GetBuffer(frame, &view, PyBUF_SIMPLE) < 0)
        return NULL;
    sealed = PyBytes_FromStringAndSize(NULL, view.len + SEALED_OVERHEAD);
    if (sealed != NULL && !seal((PyObject *)self, view.buf, (size_t)view.len, (uint8_t *)PyBytes_AS_STRING(sealed))) {
        Py_CLEAR(sealed);
        PyErr_SetString(PyExc_RuntimeError, "cannot encrypt in a forked child with its parent's keys, or the frame is too large");
    }
    PyBuffer_Release(&view);
    return sealed;
}

static PyObject *
Sealer_skip(Sealer *self, PyObject *Py_UNUSED(ignored))
{
    uint64_t number;

    if (!is_ready(self->context))
        return NULL;
    pthread_mutex_lock(&self->lock);
    number = self->number++;
    pthread_mutex_unlock(&self->lock);
    return PyLong_FromUnsignedLongLong(number);
}

/* Opener */

static PyObject *refused; /* stretto.core.framing.Refused */

typedef struct {
    PyObject_HEAD
    void *context;
    pthread_mutex_t lock;
    int is_retired;
    uint64_t last, seen[WORDS]; /* the bit of a number is at its remainder by WINDOW; it stands for the latest such number */
} Opener;

static int
is_new(const Opener *self, uint64_t number)
{
    if (number > self->last)
        return 1;
    return self->last - number < WINDOW && !(self->seen[number / 64 % WORDS] >> number % 64 & 1);
}

static void
use(Opener *self, uint64_t number)
{
    if (number > self->last) {
        if (number - self->last >= WINDOW)
            memset(self->seen, 0, sizeof self->seen);
        else
            for (uint64_t missing = self->last + 1; missing < number; missing++)
                self->seen[missing / 64 % WORDS] &= ~((uint64_t)1 << missing % 64);
        self->last = number;
    }
    self->seen[number / 64 % WORDS] |= (uint64_t)1 << number % 64;
}

static enum Opened
open_frame(PyObject *object, const uint8_t *sealed, size_t size, uint8_t *out)
{
    Opener *self = (Opener *)object;
    enum Opened how = CHANGED;
    uint64_t number = 0;
    uint8_t tag[TAG_BYTES];

    if (size < SEALED_OVERHEAD)
        return CHANGED;
    for (int i = 0; i < 8; i++)
        number = number << 8 | sealed[NUMBER_AT + i];
    memcpy(tag, sealed + size - TAG_BYTES, TAG_BYTES);
    pthread_mutex_lock(&self->lock);
    if (!self->is_retired) {
        if (!is_new(self, number))
            how = CAME_BEFORE;
        else if (apply(self->context, 0, sealed, sealed + FRAME_AT, size - SEALED_OVERHEAD, out, tag)) {
            use(self, number);
            how = OPENED;
        }
    }
    pthread_mutex_unlock(&self->lock);
    return how;
}

static int
Opener_init(Opener *self, PyObject *args, PyObject *kwargs)
{
    static char *names[] = {"key", "last", NULL};
    Py_buffer key;
    unsigned long long last;

    if (self->context != NULL) {
        PyErr_SetString(PyExc_RuntimeError, "an Opener is initialised once");
        return -1;
    }
    if (!PyArg_ParseTupleAndKeywords(args, kwargs, "y*K", names, &key, &last))
        return -1;
    if ((self->context = new_context(&key, 0)) != NULL) {
        self->last = last;
        memset(self->seen, 0xff, sizeof self->seen);
        pthread_mutex_init(&self->lock, NULL);
    }
    PyBuffer_Release(&key);
    return self->context == NULL ? -1 : 0;
}

static void
Opener_dealloc(Opener *self)
{
    PyTypeObject *type = Py_TYPE(self);
    if (self->context != NULL)
        crypto.free(self->context);
    type->tp_free((PyObject *)self);
    Py_DECREF(type);
}

static PyObject *
Opener_open(Opener *self, PyObject *sealed)
{
    Py_buffer view;
    PyObject *frame;
    enum Opened how;

    if (!is_ready(self->context) || PyObject_GetBuffer(sealed, &view, PyBUF_SIMPLE) < 0)
        return NULL;
    frame = PyBytes_FromStringAndSize(NULL, view.len < SEALED_OVERHEAD ? 0 : view.len - SEALED_OVERHEAD);
    if (frame != NULL && (how = open_frame((PyObject *)self, view.buf, (size_t)view.len, (uint8_t *)PyBytes_AS_STRING(frame))) != OPENED) {
        Py_CLEAR(frame);
        PyErr_SetString(refused, how == CHANGED ? "sealed frame that was changed" : "sealed frame that came before");
    }
    PyBuffer_Release(&view);
    return frame;
}

static PyObject *
Opener_retire(Opener *self, PyObject *Py_UNUSED(ignored))
{
    if (!is_ready(self->context))
        return NULL;
    pthread_mutex_lock(&self->lock);
    self->is_retired = 1;
    pthread_mutex_unlock(&self->lock);
    Py_RETURN_NONE;
}

/* The module */

static PyMethodDef Sealer_methods[] = {
    {"seal", (PyCFunction)Sealer_seal, METH_O, "seal(frame) -> bytes"},
    {"skip", (PyCFunction)Sealer_skip, METH_NOARGS, "skip() -> int"},
    {NULL, NULL, 0, NULL},
};

static PyMethodDef Opener_methods[] = {
    {"open", (PyCFunction)Opener_open, METH_O, "open(sealed) -> bytes"},
    {"retire", (PyCFunction)Opener_retire, METH_NOARGS, "retire()"},
    {NULL, NULL, 0, NULL},
};

static PyType_Slot Sealer_slots[] = {
    {Py_tp_doc, "Sealer(key, start, now_ns)"},
    {Py_tp_init, Sealer_init},
    {Py_tp_dealloc, Sealer_dealloc},
    {Py_tp_methods, Sealer_methods},
    {0, NULL},
};

static PyType_Slot Opener_slots[] = {
    {Py_tp_doc, "Opener(key, last)"},
    {Py_tp_init, Opener_init},
    {Py_tp_dealloc, Opener_dealloc},
    {Py_tp_methods, Opener_methods},
    {0, NULL},
};

static PyType_Spec Sealer_spec = {
    .name = "stretto.security._frames.Sealer",
    .basicsize = sizeof(Sealer),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = Sealer_slots,
};

static PyType_Spec Opener_spec = {
    .name = "stretto.security._frames.Opener",
    .basicsize = sizeof(Opener),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = Opener_slots,
};

static void
count_fork(void)
{
    forks++;
}

static int
frames_exec(PyObject *module)
{
    static Frames api = {.seal = seal, .open = open_frame, .start = start_of};
    PyObject *framing, *capsule;

    if (api.sealer != NULL) {
        PyErr_SetString(PyExc_ImportError, "this module is loaded once a process");
        return -1;
    }
    if (find_crypto() < 0 || (framing = PyImport_ImportModule("stretto.core.framing")) == NULL)
        return -1;
    refused = PyObject_GetAttrString(framing, "Refused");
    Py_DECREF(framing);
    if (refused == NULL)
        return -1;
    if (pthread_atfork(NULL, NULL, count_fork) != 0) {
        PyErr_NoMemory();
        return -1;
    }
    if ((api.sealer = (PyTypeObject *)PyType_FromModuleAndSpec(module, &Sealer_spec, NULL)) == NULL ||
        (api.opener = (PyTypeObject *)PyType_FromModuleAndSpec(module, &Opener_spec, NULL)) == NULL)
        return -1;
    if (PyModule_AddObjectRef(module, "Sealer", (PyObject *)api.sealer) < 0 ||
        PyModule_AddObjectRef(module, "Opener", (PyObject *)api.opener) < 0)
        return -1;
    capsule = PyCapsule_New(&api, FRAMES, NULL);
    if (capsule == NULL || PyModule_AddObjectRef(module, "api", capsule) < 0) {
        Py_XDECREF(capsule);
        return -1;
    }
    Py_DECREF(capsule);
    return 0;
}

static PyModuleDef_Slot slots[] = {
    {Py_mod_exec, frames_exec},
    {0, NULL},
};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "stretto.security._frames",
    .m_doc = "Sealing and opening frames with libcrypto.",
    .m_slots = slots,
};

PyMODINIT_FUNC
PyInit__frames(void)
{
    return PyModuleDef_Init(&definition);
}
