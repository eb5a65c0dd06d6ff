/* The wait of an event loop that serves datagram sockets itself: `plain_serve` of stretto.runtime.system.loop. */
#define PY_SSIZE_T_CLEAN
#include <Python.h>

#include <errno.h>
#include <limits.h>
#include <sys/epoll.h>
#include <time.h>

#define MAX_EVENTS 32 /* descriptors that one wait returns; epoll returns the others next time */
#define HOOK_INTERVAL_S 0.001

static PyObject *name_of_wanted, *name_of_after_turn;

static double
monotonic(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

/* Rounded up, as epoll.poll does. */
static int
milliseconds(double seconds)
{
    return seconds <= 0 ? 0 : seconds >= INT_MAX / 1000 ? INT_MAX : (int)(seconds * 1000 + 0.999999);
}

static int
call(PyObject *function)
{
    PyObject *result = function == NULL ? NULL : function == Py_None ? Py_NewRef(Py_None) : PyObject_CallNoArgs(function);

    Py_XDECREF(function);
    Py_XDECREF(result);
    return result == NULL ? -1 : 0;
}

/* Returns 1 after running the callback of this descriptor, 0 if it has none, -1 with an exception. */
static int
run_iteration(PyObject *turns, int fd)
{
    PyObject *number = PyLong_FromLong(fd), *turn = number == NULL ? NULL : PyDict_GetItemWithError(turns, number);

    Py_XDECREF(number);
    if (turn == NULL)
        return PyErr_Occurred() ? -1 : 0;
    return call(Py_NewRef(turn)) < 0 ? -1 : 1;
}

static int
is_wanted(PyObject *selector)
{
    PyObject *wanted = PyObject_GetAttr(selector, name_of_wanted);
    int is_so = wanted == NULL ? -1 : wanted != Py_False;

    Py_XDECREF(wanted);
    return is_so;
}

static PyObject *
serve(PyObject *Py_UNUSED(module), PyObject *args)
{
    PyObject *selector, *epoll, *turns, *timeout;
    struct epoll_event events[MAX_EVENTS];
    double left, until, now, looked = monotonic();
    int fd, ends = 0;

    if (!PyArg_ParseTuple(args, "OOO!O", &selector, &epoll, &PyDict_Type, &turns, &timeout) || (fd = PyObject_AsFileDescriptor(epoll)) < 0)
        return NULL;
    if ((left = timeout == Py_None ? 0 : PyFloat_AsDouble(timeout)) < 0 && PyErr_Occurred())
        return NULL;
    until = looked + left;
    while (!ends) {
        int ready, error;

        /* No Python may have run since a signal came, and its handler may have work for the loop. */
        if (PyErr_CheckSignals() < 0 || (ends = is_wanted(selector)) < 0)
            return NULL;
        if (ends)
            break;
        Py_BEGIN_ALLOW_THREADS
        ready = epoll_wait(fd, events, MAX_EVENTS, timeout == Py_None ? -1 : milliseconds(left));
        error = errno;
        Py_END_ALLOW_THREADS
        if (ready < 0 && (errno = error) != EINTR)
            return PyErr_SetFromErrno(PyExc_OSError);
        for (int i = 0; i < ready; i++) {
            int taken = run_iteration(turns, events[i].data.fd);
            if (taken < 0)
                return NULL;
            ends |= !taken;
        }
        now = monotonic();
        ends |= ready == 0 || (timeout != Py_None && (left = until - now) <= 0);
        if (!ends && now - looked >= HOOK_INTERVAL_S) {
            looked = now;
            if (call(PyObject_GetAttr(selector, name_of_after_turn)) < 0)
                return NULL;
        }
    }
    Py_RETURN_NONE;
}

static PyMethodDef functions[] = {
    {"serve", serve, METH_VARARGS, "serve(selector, epoll, turns, timeout)"},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "stretto.runtime.system._loop",
    .m_size = -1,
    .m_methods = functions,
};

PyMODINIT_FUNC
PyInit__loop(void)
{
    if ((name_of_wanted = PyUnicode_InternFromString("wanted")) == NULL ||
        (name_of_after_turn = PyUnicode_InternFromString("after_turn")) == NULL)
        return NULL;
    return PyModule_Create(&definition);
}
